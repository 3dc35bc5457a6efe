"""Disconnected operation, as in Coda: the mount serves requests when no server is reachable.

While the mount is connected, the servers' replies update a *local tree*. Offline, an *emulator*
runs the metaservers' state machine on that tree, so it replies as they would. Each change is in the
offline log and its journal before its call returns. An uncached name is never reported as
nonexistent: the request fails with NOT_CACHED. No request sees a mount that is half connected, and
an inode that was created offline retains its local number on this mount.

Begin with `assembly.py`, which lists the parts. `local_parts.py` lists those of the tree and the
log. `phases.py` has the connection states and their transitions, and `emulator.py` serves the
requests.
"""
