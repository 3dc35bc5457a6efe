"""Aborts the FUSE connection of a mount when its client has died.

A thread that sends a notification about a name waits for processes that are busy in the directory,
and those may be waiting for a reply from the client. After kill -9 this is a deadlock: the thread
cannot die while it waits, and the kernel keeps the connection while the thread lives. Every process
that accesses the mount then hangs too. So a separate process waits for the death of the client's
main thread (PR_SET_PDEATHSIG in prctl(2)), and then aborts the connection.
"""

import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from ...fs.errors import Code, TideError
from ...fs.process.python_command import python_command
from . import watchdog_program


class Watchdog:
    """Acts only if it is armed: while its input, a pipe, holds a byte. Neither method can fail."""

    def __init__(self, reader: int, writer: int) -> None:
        self._reader = reader
        self._writer = writer

    def arm(self) -> None:
        """From now on, the mount cannot outlive this process."""
        os.write(self._writer, b"\1")

    @contextmanager
    def disarmed(self) -> Iterator[None]:
        """Suspend an armed watchdog."""
        os.read(self._reader, 1)
        try:
            yield
        finally:
            self.arm()


@contextmanager
def watchdog(point: str, connection: int) -> Iterator[Watchdog]:
    """A watchdog for the mount on ``point``, not armed yet. Call it from the main thread. Raises
    DEVICE_ERROR if it cannot start.

    ``connection`` is the minor number of the mount's device.
    """
    command = python_command(watchdog_program.__file__)
    with ExitStack() as closing:
        try:
            reader, writer = os.pipe()
            closing.callback(os.close, reader)
            closing.callback(os.close, writer)
            waiting = subprocess.Popen(
                [*command.words, str(os.getpid()), point, str(connection)],
                env=command.environment,
                pass_fds=command.descriptors,
                stdin=reader,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                cwd="/",
                start_new_session=True,  # so that Ctrl-C does not end it
            )
        except OSError as error:
            raise TideError(
                Code.DEVICE_ERROR,
                f"the watchdog process of the mount cannot start ({error}): check the free memory,"
                " and the limits on processes and open files",
            ) from None
        closing.callback(waiting.wait)
        closing.callback(waiting.kill)
        yield Watchdog(reader, writer)
