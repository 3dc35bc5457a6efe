"""Notifies a service manager, by the protocol of sd_notify(3)."""

import os
import socket
import threading

from ...fs.limits import START_TIMEOUT_MS
from ...fs.process.start_progress import StartProgress

SOCKET = "NOTIFY_SOCKET"
CHECK_S = 5.0

_ready = threading.Event()


def notify(*lines: str) -> None:
    """Send lines such as ``READY=1`` or ``STATUS=...``, if a service manager listens."""
    address = os.environ.get(SOCKET, "")
    if not address.startswith(("/", "@")):
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sender:
        try:
            sender.sendto("\n".join(lines).encode(), address.replace("@", "\0", 1))
        except OSError:
            return  # the service manager has ended


def extend_start() -> None:
    """Report progress, so that the start does not time out yet."""
    notify(f"EXTEND_TIMEOUT_USEC={START_TIMEOUT_MS * 1000}")


def extend_while_starting() -> None:
    """Report the progress of this process until ``notify_ready``. A thread does that, because much
    of a slow start is the import of modules."""

    def watch() -> None:
        progress = StartProgress(os.getpid())
        while not _ready.wait(CHECK_S):
            if progress.has_advanced():
                extend_start()

    if SOCKET in os.environ:
        threading.Thread(target=watch, name="start progress", daemon=True).start()


def notify_ready(status: str) -> None:
    """Report that the start is complete."""
    _ready.set()
    notify("READY=1", f"STATUS={status}")
