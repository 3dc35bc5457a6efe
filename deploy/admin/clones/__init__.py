"""Creates clones: writable copies of a tree that share the data of a snapshot.

Only metadata is copied, in batches of which each is one entry of the operation log. A clone is
built in a private directory beside its target. All batches belong to the session that holds a lock
on that directory, so whoever gets the lock may remove what an interrupted clone has left. That
session accepts no leases, because other clients would have to wait for their recall.

Begin with `rules.py` for what a clone does and refuses, `cloning.py` for the steps, and
`staging.py` for the private directory.
"""
