"""Finds the servers of a cluster, although members are replaced and the leader changes.

A process that has reached one metaserver finds all, because each reports the others. The members
are polled in parallel, so one that is down causes no delay. An open connection does not prove that
a server works: when a call stalls, the process asks the members about the leader, or the leader
about a chunkserver. A stored address is only a hint, and its user must check the cluster id.

Begin with `members.py`, a process's view of the group, and then `leader_search.py`.
"""
