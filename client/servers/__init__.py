"""The clients of metaservers and chunkservers: sessions, retries and connections.

They hide changes of the leader and broken connections from the rest of the mount. A call to the
metaservers ends with a reply or a final error: a hard mount waits indefinitely, and a soft mount
fails with TIMED_OUT. A change retains its session, slot and sequence number across retries, so it
is executed once. A read fails over to another replica. A failed write is reported to the leader,
and its caller retries with a new layout.

Begin with `interface.py`, which is what the vfs sees of the metaservers. `metaserver.py` implements
it, and `chunks/` transfers the data.
"""
