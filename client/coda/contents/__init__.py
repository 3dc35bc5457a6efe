"""Extends the file cache for mode ``coda``, so that programs can save files without the servers.

Each publication and fsync(2) of a file goes either to the servers or to the offline log. The state
of the connection can change at any await, so an upload that loses its servers continues in the log.
A file that was open across an interruption is published only over its base version; otherwise the
log preserves both versions. When the mount goes offline, the unsent write-back log moves to the
offline log atomically.

Begin with `switch.py`, which makes the choice, then read `offline.py` and `hand_over.py`. The
package implements the interfaces in `client/wholefile/publish.py` and `client/vfs/emulation.py`.
"""
