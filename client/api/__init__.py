"""The Python API without FUSE: paths, permissions and file objects on top of the vfs.

For a mount, the kernel resolves paths, checks permissions and keeps open files. This package does
that work for a program that has no mount, by the rules of Linux. Paths stay within the root of the
connection. The permission checks protect against mistakes; only the servers can restrain a hostile
program. No process outlives the application to write changes back, so the clients of a connection
send each change before its call returns. A connection that has lost a lock stops its changes.

Begin with `async_file_system.py`, the public interface, `tree.py`, the state of a connection, and
`paths.py`. `file_system.py` is the blocking form.
"""

import sys


def check_unpatched() -> None:
    """Refuse to run under gevent's monkey patching, which removes epoll and real threads."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is not None and any(map(monkey.is_module_patched, ("select", "socket", "threading"))):
        raise RuntimeError(
            "the Python API of TideFS cannot run in a process that gevent has monkey-patched:"
            " use a mount, or workers that are threads or processes"
        )


check_unpatched()  # importing trio would fail with an obscure error
