"""The workload `mixed`: the features of the file system at once, in the same directories.

It tests how users, quotas, snapshots, the trash and offline periods interact. One `coda` mount, the
*laptop*, goes offline and returns. A private file is changed by only one mount, and a *document* by
an ordinary mount and the offline laptop. Each change is followed until it reaches the servers,
which determines what a snapshot must hold.

Begin with `workload.py`, which chooses what each mount does next, and `actor.py`, which makes the
calls of one mount. `layout.py` creates the volumes, quotas and directories.
"""
