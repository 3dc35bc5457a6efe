"""Raises inotify events on a mount for changes that were made elsewhere.

FUSE has no message for fsnotify, so only a system call raises an event. A helper process, the
*replayer*, therefore repeats each change on the mount. The mount answers that process as if the
change were still to be made, and changes nothing. docs/design/inotify.md has the argument.

    service.py            finds watches, and runs the rest while there are any
    watches.py            reads the watches of all processes from /proc
    feeds.py              reads the change feeds of the watched volumes
    backlog.py            selects and queues the changes that somebody watches
    replay.py             has the replayer make the calls that raise the events of one change
    inodes.py             a read-only view of the mount's inodes and paths
    submounts.py          the mount points that a replay must not touch
    gate.py               answers the replayer's requests
    replayer_process.py   the replayer's program
    report.py             the status, and the log of missed events

Begin with `service.py`, then read `replay.py` and `gate.py`.
"""
