"""The metaserver: the replicated namespace, sessions, leases and replica locations."""
