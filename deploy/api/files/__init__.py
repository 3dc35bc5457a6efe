"""The Python API without FUSE: paths, permissions and file objects on top of the vfs."""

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
