"""Takeover: a new process, the *successor*, replaces the *predecessor* that serves a mount.

    predecessor.py   accepts successors, pauses the mount, and exits or resumes
    successor.py     checks all it can, restores the record, and commits
    clients.py       drains, exports and restores the client of one mode
    options.py       which options are inherited, and which may change
    channel.py       the messages between the two processes

`client/takeover_record.py` has the record, and `docs/design/takeover.md` the design.
"""
