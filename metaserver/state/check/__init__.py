"""Finds inconsistencies in the whole state, for tests and for ``tidefs fsck``.

The check verifies the invariants between the tables. It reads each table in order, and its memory
use does not grow with the number of files. It needs a state that does not change meanwhile. A
finding has the log entries that repair it, or advice for a manual repair.

Begin with `invariants.py`, which runs the check, and `finding.py`. `files.py` checks each inode
with its records.
"""
