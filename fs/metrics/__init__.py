"""Metrics of a process: their catalog, their measurement, and the HTTP endpoint."""
