"""Gets the requests of a command to the leader of its cluster, without a mount.

The user names a cluster by a SOURCE, such as a cluster directory or metaserver addresses, and does
not know which metaserver leads. Every member reports the addresses of the others, so one initial
address is enough to find the leader, and to find the next one after a change. The package also
resolves paths to inodes and back, and gives servers names that are unique across machines.

Begin with `target.py`, which resolves a SOURCE, `group_view.py`, which discovers the members, and
`leader_client.py`, which sends the requests.
"""
