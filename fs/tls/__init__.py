"""TLS for the connections between machines: certificates of the cluster's own authority."""
