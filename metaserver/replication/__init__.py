"""Replicates the operation log: drives the Raft core with a disk, a network and a clock.

The rest of the metaserver uses it for proposals, linearizable reads and membership changes. One
task runs the Raft loop. Proposals that wait together share one sync, and nothing is applied or
answered before that sync has returned. A read requires proof of leadership: the leader lease, or a
round of heartbeats. Checkpoints are created in the background, so that the log can be truncated.

Begin with `driver.py`, the interface, and then `ready_loop.py`. `checkpointer.py` decides when to
create a checkpoint.
"""
