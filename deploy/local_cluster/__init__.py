"""Manages a cluster directory on this machine: its files, server processes and users."""
