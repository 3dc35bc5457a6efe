"""Runs the servers of a cluster on this machine, from one directory that holds all their files.

The directory alone determines which servers should run, and a command locks it to start or stop
them. `cluster.toml` shows each interrupted change of the members, so repeating the command
completes it. A server id stands for one data directory: a metaserver that has lost its disk never
returns with its old id, because it could vote twice. A cluster that a mount has started stops after
the last unmount, and one that `tidefs up` has started runs until `tidefs down`.

Begin with `cluster_directory.py`, which shows the layout, and `cluster.py`, which creates, starts
and stops the servers. `supervisor.py` restarts those that crash.
"""
