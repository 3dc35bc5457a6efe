"""The POSIX semantics of a mount: turns the calls of a driver into uses of caches and servers.

``Vfs`` assembles the components for one consistency mode. An operation returns its result
immediately if the caches can answer, and an awaitable otherwise. The kernel checks permissions; the
vfs does not. One method applies each reply to all caches, so that they agree (`metadata.py`). In a
mode with leases, reads and writes are linearizable: a recall is answered only when everything that
began under the lease has finished or is revoked.

Begin with `interface.py`, the contract with the drivers, and `vfs.py`, which names the component of
each operation. `leases.py` has the rules for leases.
"""
