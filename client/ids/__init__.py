"""Maps user and group ids between this machine and the cluster (`docs/spec/people.md`).

Ids are mapped only at the edge: between a driver and the vfs (`mapped_vfs.py`), and in the
arguments and results of the Python API. Caches, journals and requests have the cluster's ids.

Begin with `id_map.py`, which has the rules. `pairing.py` builds a map, and `follower.py` keeps it
current.
"""
