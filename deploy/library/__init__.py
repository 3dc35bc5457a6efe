"""Connects the Python API (`client/api/`) to the cluster that a SOURCE names."""
