"""Clones: trees that share the data of a snapshot."""
