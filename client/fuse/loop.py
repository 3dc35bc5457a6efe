"""The request loop: reads requests until none is pending, then waits for the device.

One buffer is reused for all requests. A WRITE that has to wait retains the buffer, and reading
continues in another. The other tasks of the process run after each batch of requests.
"""

from collections.abc import Callable

import trio

from ...fs.ids import ROOT
from ...fs.ports import reactor
from ..servers.counters import Counters
from .device import Device, UnmountedError
from .dispatch import Dispatcher
from .protocol.negotiation import MESSAGE_MAX_BYTES
from .protocol.requests import PID

BATCH_REQUESTS = 128
"""The number of requests answered before other tasks run: about a millisecond of work."""
BATCH_BYTES_PER_REQUEST = 16 << 10
"""A request with data counts as one more request for each multiple of this size."""
BUFFERS_KEPT_MAX = 8

BUSY_POLL_S = 50e-6
POLLS_SKIPPED_MAX = 64


class Loop:
    """Reads requests from a device and passes them to the dispatcher."""

    def __init__(self, device: Device, counters: Counters, root: int = ROOT) -> None:
        self._device = device
        self._spare: list[memoryview] = []
        self._busy_poll = BusyPoll(trio.current_time)
        self._waiter = 0
        """The thread of the last request that was the first to wait."""
        self._reading = trio.CancelScope()
        self._stopped = trio.Event()
        self._resumed: trio.Event | None = None
        """Not None during a pause."""
        self.dispatcher = Dispatcher(device, counters, self._release_buffer, root)

    async def run(self) -> None:
        """Serve requests until cancelled. Raises UnmountedError."""
        descriptor = self._device.descriptor
        catch_up = self.dispatcher.postponed.catch_up
        while True:
            if self._resumed is not None:
                self._stopped.set()
                await self._resumed.wait()
                continue
            with trio.CancelScope() as self._reading:
                while True:
                    try:
                        self._answer_batch()
                    finally:
                        catch_up()
                    await reactor.wait_readable(descriptor, self._answer_batch, catch_up)

    async def pause(self) -> None:
        """Stop reading requests until ``resume``."""
        self._stopped, self._resumed = trio.Event(), trio.Event()
        self._reading.cancel()
        await self._stopped.wait()

    def resume(self) -> None:
        """End the pause, if there is one."""
        if self._resumed is not None:
            self._resumed.set()
            self._resumed = None

    def answer_one(self) -> bool:
        """Read and handle one request, even during a pause. Returns whether there was one."""
        buffer = self._take()
        try:
            length = self._device.receive([buffer])
        except UnmountedError:  # the next reader finds that too
            length = 0
        if not (length and self.dispatcher.handle(buffer, length)):
            self._release_buffer(buffer)
        return bool(length)

    def _answer_batch(self) -> bool:
        """Answer up to one batch of pending requests. Returns True to continue the loop. The
        caller must catch up with the postponed work."""
        self.dispatcher.postponed.is_allowed = True
        receive = self._device.receive
        handle = self.dispatcher.handle
        waiting = self.dispatcher.waiting
        buffer = self._take()
        into = [buffer]
        left = BATCH_REQUESTS
        try:
            while left > 0:
                length = receive(into)
                if not length:
                    if left == BATCH_REQUESTS or waiting:
                        return True  # the next request depends on a reply that is still pending
                    length = self._busy_poll.poll(lambda: receive(into))
                    if not length:
                        return True
                left -= 1 + length // BATCH_BYTES_PER_REQUEST
                was_idle = not waiting
                if handle(buffer, length):
                    buffer = into[0] = self._take()
                if was_idle and waiting:
                    request = next(iter(waiting.values()))
                    before = self._waiter
                    self._waiter = request.header[PID]
                    if before == self._waiter:
                        return True  # the only caller, probably, now waits for its reply
            return True
        finally:
            self._release_buffer(buffer)

    def _take(self) -> memoryview:
        return self._spare.pop() if self._spare else memoryview(bytearray(MESSAGE_MAX_BYTES))

    def _release_buffer(self, buffer: memoryview) -> None:
        # The request of a predecessor has a read-only buffer of its own size.
        if len(self._spare) < BUFFERS_KEPT_MAX and not buffer.readonly:
            self._spare.append(buffer)


class BusyPoll:
    """Polls for the next request for some microseconds before the process sleeps.

    A caller sends its next request as soon as it has a reply: a stat(2) is three requests. Sleeping
    and waking in between costs several times as much as a reply, especially if another CPU must be
    woken. Polling pays only while it succeeds and the CPU is otherwise idle, so more attempts are
    skipped after each failure, up to POLLS_SKIPPED_MAX.
    """

    def __init__(self, now_s: Callable[[], float]) -> None:
        """``now_s``: a clock in seconds."""
        self._now_s = now_s
        self._to_skip = 0
        self._skipped = 0

    def poll(self, receive: Callable[[], int]) -> int:
        """Call ``receive`` until it returns non-zero, and return that value; 0 on timeout."""
        if self._skipped < self._to_skip:
            self._skipped += 1
            return 0
        self._skipped = 0
        end_s = self._now_s() + BUSY_POLL_S
        while True:
            length = receive()
            is_overdue = self._now_s() > end_s
            if is_overdue:  # even if a request arrived: another process had the CPU meanwhile
                self._to_skip = min(2 * self._to_skip + 1, POLLS_SKIPPED_MAX)
                return length
            if length:
                self._to_skip = 0
                return length
