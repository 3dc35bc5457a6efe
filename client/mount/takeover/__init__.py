"""Takeover: a new process, the *successor*, replaces the *predecessor* that serves a mount.

This upgrades a client without an unmount: the kernel keeps its FUSE connection, and the servers
keep the sessions. The two processes never serve at once. Until the successor commits, it changes
nothing that the predecessor relies on, so the predecessor can resume after a failure.

    predecessor.py   accepts successors, pauses the mount, and exits or resumes
    successor.py     checks all it can, restores the record, and commits
    clients.py       drains, exports and restores the client of one mode
    unsent.py        passes on the work of a client that cannot reach its servers
    options.py       which options are inherited, and which may change
    channel.py       the messages between the two processes

Begin with `predecessor.py` and `successor.py`. `client/takeover_record.py` has the record, and
`docs/design/takeover.md` the design.
"""
