"""The metaserver: stores the namespace, and coordinates the clients and chunkservers that use it.

The metaservers of a cluster form a Raft group, so the metadata is available while a majority is
reachable. The state is a function of the operation log, and a reply reflects only what a majority
has on disk. The leader also tracks sessions, leases and replica locations, in tables that each new
leader rebuilds in memory.

Begin with `node.py`, which assembles a member. `service/requests.py` dispatches the leader's
requests, and `state/machine.py` applies the log.
"""
