"""Keeps the data of one metaserver across crashes: its log, term and vote, and checkpoints.

The log is authoritative. The working copy of the state only avoids a replay; if it may have lost a
write, recovery begins with the newest valid checkpoint. A torn record that was never
acknowledged is truncated, but an acknowledged one never silently. A metaserver does not start on an
unformatted directory, because a member that has lost its disk could vote twice.

Begin with `recovery.py`, which opens the log and a matching state, then `log.py` and
`checkpoint.py`.
"""
