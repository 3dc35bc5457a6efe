"""One mount: presents the metaservers and chunkservers to programs as a POSIX file system.

A request passes from the FUSE driver (`fuse/`) to the POSIX semantics (`vfs/`), which answer it
from the caches (`cache/`) or through the clients of the servers (`servers/`). The consistency mode
determines how long caches are valid, and when writes are committed. Under leases, a read returns
data that is leased from its start to its end, and a write happens under a write lease.

Begin with `modes.py`, the table of the modes, and `client.py`, which assembles a client.
`mount/process.py` runs it as a process. `docs/design/source-tree.md` lists all packages.
"""
