"""The journal: a copy of the write-back log on the local disk, which outlives the mount's process.

Each change is written to the page cache before its call returns. That needs no sync to survive a
kill, and sync(2) makes it survive a power loss. The next mount sends what the servers lack, as a
mount does after an outage (`docs/design/journal.md`).

Begin with `entries.py`, the format. `writer.py` and `reader.py` convert between it and the records
of the log, `directory.py` finds the journals, and `recovery.py` sends one. `parked_writes.py`
sends the data that has left a journal without being stored.
"""
