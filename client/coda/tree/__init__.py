"""The local tree: the part of the namespace that a ``coda`` mount has cached. Does no I/O.

It is kept in the metaservers' state tables, so that their state machine can change it offline.

Begin with `tree.py`, and `merger.py`, which brings in what the servers report. `records.py` defines
what is stored besides the tables.
"""
