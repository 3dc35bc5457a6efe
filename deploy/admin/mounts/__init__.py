"""Requests to the mounts of this machine."""
