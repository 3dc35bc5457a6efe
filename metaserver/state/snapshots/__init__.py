"""Stores what snapshots need of earlier states: the parts of `metaserver/state/history.py`.

Creating a snapshot copies nothing; the first later change of a record preserves its previous
version. A snapshot reads the first version at its own epoch or a later one, and otherwise the
current record. File data is preserved only if a snapshot may contain the file.

Begin with `preserved.py`, which stores the versions. `reach.py` finds the snapshots that contain an
inode, `charges.py` accounts for their space, and `barriers.py` keeps them private.
"""
