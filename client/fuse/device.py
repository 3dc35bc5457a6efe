"""Reads requests from /dev/fuse and writes replies, one per call. Errors are those of fuse(4)."""

import errno
import logging
import os

from ...fs.codec import Buffer
from .protocol import replies
from .protocol.structures import OUT_HEADER

log = logging.getLogger(__name__)

DISCONNECTED_ERRNOS = (errno.ENODEV, errno.ECONNABORTED, errno.EBADF, errno.ENOTCONN)
"""The file system was unmounted, or the connection was aborted."""
WITHDRAWN = errno.ENOENT
"""For a read: the request was interrupted while being copied. For a write: its caller was
interrupted."""


class UnmountedError(Exception):
    """There will be no more requests."""


class Device:
    """An opened and mounted /dev/fuse."""

    def __init__(self, descriptor: int) -> None:
        os.set_blocking(descriptor, False)
        self.descriptor = descriptor

    def receive(self, buffers: list[memoryview]) -> int:
        """Read a request into the buffers. Returns its length in bytes, or 0 if none is pending.

        Raises UnmountedError.
        """
        while True:
            try:
                return os.readv(self.descriptor, buffers)
            except BlockingIOError:
                return 0
            except OSError as error:
                if error.errno in DISCONNECTED_ERRNOS:
                    raise UnmountedError(error.strerror) from None
                if error.errno != WITHDRAWN:
                    raise

    def send(self, reply: bytes | list[Buffer]) -> bool:
        """Write a reply. Returns whether the kernel accepted it."""
        try:
            if isinstance(reply, bytes):
                os.write(self.descriptor, reply)
            else:
                os.writev(self.descriptor, reply)
        except OSError as error:
            if error.errno not in DISCONNECTED_ERRNOS and error.errno != WITHDRAWN:
                self._refused(reply, error)
            return False
        return True

    def _refused(self, reply: bytes | list[Buffer], error: OSError) -> None:
        """Send EIO in place of a reply that the kernel rejected, which indicates a bug in
        TideFS."""
        head = reply if isinstance(reply, bytes) else reply[0]
        _, _, unique = OUT_HEADER.unpack_from(head)
        log.error("the kernel rejected the reply to request %d", unique, exc_info=error)
        try:
            os.write(self.descriptor, replies.failed(unique, errno.EIO))
        except OSError:
            log.debug("request %d is answered already", unique)

    def close(self) -> None:
        """Close the device. Unanswered requests fail with ECONNABORTED, later ones with
        ENOTCONN."""
        os.close(self.descriptor)
        self.descriptor = -1  # a later write gets EBADF instead of reaching another file
