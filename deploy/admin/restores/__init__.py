"""Restoring from snapshots and from the trash."""
