"""The storage of snapshots: the parts of ``history.py``."""
