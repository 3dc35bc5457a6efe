"""Brings back earlier or deleted files, from a snapshot or from the trash.

A snapshot restore does not touch unchanged files, and copies each other file under a temporary
name, so that a file is always either the old or the new version. It removes entries only after
everything else is restored. A restore from the trash moves a deleted tree back by renaming.

Both are built from the operations of `file_operations.py`, which a command performs on a mount and
the library sends to the servers. Begin there, then read `snapshot_restore.py` and
`trash_restore.py`.
"""
