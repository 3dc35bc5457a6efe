"""A cluster in a directory of this machine: its files, its processes, and who uses it."""
