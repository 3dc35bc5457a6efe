"""Lets one chunkserver use several disks, which can be added, drained or lost while it runs.

Each disk has its own store, and the rest of the server sees them as one. A chunk is on only one
disk, except at the end of a move; a duplicate that a crash or a returning disk leaves is deleted.
Each disk has a copy of the disk table, and the copy with the highest generation is authoritative.
An administrative change is checked before anything is written, and can be repeated after a crash.

Begin with `disk_set.py`, which opens and retires disks, and `stores.py`, which routes each call to
the chunk's disk. `mover.py` moves replicas between disks.
"""
