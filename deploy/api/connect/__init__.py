"""Connects the Python API (`deploy/api/files/`) to the cluster that a SOURCE names."""
