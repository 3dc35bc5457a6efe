"""Reports on the status and the load of a cluster."""
