"""Adds, moves, supervises and removes servers and disks while the cluster is in use.

Such a change takes several steps, and a command may be interrupted between them. The operation log
determines the membership, and the cluster records which chunkservers are draining, so repeating the
command completes the change. The leader validates each change of the members or the chunkservers.

Begin with `membership.py` for metaservers, and `chunkserver_commands.py` and `disks.py` for
chunkservers.
"""
