"""Decides on the leader where the replicas of each chunk are stored, and who may write them.

Replica locations are never stored: chunkservers report them to each leader. Every write grant has a
unique chunk version, which the replicas accept before it is logged and given to a client. A replica
below the logged version is stale. A chunk in a snapshot is copied before it is written.

Begin with `chunk_manager.py`, which holds the tables of one term, and `write_grants.py`.
`settling.py` makes the replicas of a chunk identical if no writer will. `maintenance.py` schedules
re-replication, moves and garbage collection.
"""
