"""Disconnected operation, as in Coda: the mount serves requests when no server is reachable."""
