"""Pauses the built-in driver for a takeover, exports its state, and restores it in the successor.

A paused driver reads no requests, so they wait in the kernel's queue for whichever process
continues. The exception is a blocked notification: it may wait for a thread whose request is still
in that queue (`notifications.py`).
"""

from collections.abc import Callable, Mapping

import trio

from ..takeover_record import DriverRecord, client_name
from ..vfs.interface import BackingFile, FileSystem, LocalFile
from . import blocked_requests
from .blocked_requests import BlockedRequests
from .kernel_driver import KernelDriver
from .protocol.negotiation import Negotiated
from .protocol.opcodes import NAMES, InitFlag
from .protocol.requests import OPCODE

POLL_S = 0.001


class DriverPause:
    """One pause of a driver. ``lock_waits`` returns the number of lock requests of applications
    that only wait for their turn; the successor answers those, and the ``blocked`` requests."""

    def __init__(
        self, driver: KernelDriver, lock_waits: Callable[[], int], blocked: BlockedRequests
    ) -> None:
        self._driver = driver
        self._loop = driver.loop
        self._blocked = blocked
        self._lock_waits = lock_waits
        self._admitted = 0
        self._processed = -1
        """The value of ``_admitted`` up to which the callers have processed all replies."""

    async def unblock_notifications(self) -> None:
        """Admit single requests while a notification is blocked, until cancelled."""
        while True:
            was_sending = self._is_sending
            await trio.sleep(POLL_S)
            if was_sending and self._is_sending and self._loop.answer_one():
                self._admitted += 1

    @property
    def _is_sending(self) -> bool:
        """A notification may wait for a blocked request. The successor invalidates everything."""
        is_sending = any(served.caches.is_sending for served in self._driver.served_modes)
        return is_sending and not self._blocked.is_any

    async def wait_answered(self) -> None:
        """Wait until all requests but the lock waits are answered, and the callers have processed
        the replies. The successor cannot wait for that before it invalidates something."""
        while self._unanswered():  # noqa: ASYNC110 - a signal would cost every request
            await trio.sleep(POLL_S)
        admitted = self._admitted
        if self._processed != admitted:
            for served in self._driver.served_modes:
                await served.wait_replies_processed()
            self._processed = admitted

    def _unanswered(self) -> str:
        if not self._blocked.are_settled:
            return "calls of applications have just begun"
        waiting = self._blocked.others
        if len(waiting) == self._lock_waits() and all(
            request.is_plain_lock_wait for request in waiting
        ):
            return ""
        busy = [request for request in waiting if not request.for_lock] or waiting
        names = ", ".join(sorted({NAMES[request.header[OPCODE]] for request in busy}))
        return f"calls of applications are in progress ({names or 'locks'})"

    def obstacle(self) -> str:
        """Why the state cannot be exported now; empty if it can."""
        if unanswered := self._unanswered():
            return unanswered
        modes = self._driver.served_modes
        is_invalidating = any(mode.coherence and mode.coherence.is_invalidating for mode in modes)
        is_invalidating = is_invalidating and not self._blocked.is_any
        if is_invalidating or self._is_sending or self._processed != self._admitted:
            return "the kernel has not finished invalidating its caches"
        return ""


def longest_wait_s(blocked: BlockedRequests) -> float:
    """The age of the oldest unanswered request that a successor could not answer."""
    now_s = trio.current_time()
    waiting = blocked.others
    return max(
        (now_s - request.began_s for request in waiting if not request.for_lock), default=0.0
    )


def export(driver: KernelDriver, blocked: BlockedRequests) -> DriverRecord:
    """The state of a driver whose pause has no obstacle."""
    negotiated = driver.negotiated
    passthrough = driver.own_mode.passthrough
    assert negotiated is not None, "it has served requests"
    numbers = {served.coherence: served.number for served in driver.served_modes}
    return DriverRecord(
        negotiated.minor,
        int(negotiated.flags),
        negotiated.max_readahead_bytes,
        [served.export(numbers) for served in driver.served_modes],
        None if passthrough is None else passthrough.export(),
        [waiting.request for waiting in blocked.others],
        [] if driver.modes.referrals is None else driver.modes.referrals.export(),
        blocked.export(),
    )


def inherit(
    driver: KernelDriver,
    record: DriverRecord,
    others: Mapping[str, FileSystem],
    backing_files: Mapping[str, BackingFile],
    local_files: Mapping[int, LocalFile],
) -> None:
    """Restore the state of a predecessor in a driver that does not serve yet. ``others`` has the
    other vfs by ``client_name``. ``backing_files`` is keyed by path, and ``local_files`` by
    handle."""
    own = driver.own_mode
    modes = driver.modes
    driver.use(Negotiated(record.minor, InitFlag(record.flags), record.max_readahead_bytes))
    if own.passthrough is not None and record.passthrough is not None:
        own.passthrough.inherit(record.passthrough, backing_files, local_files)
    if modes.referrals is not None:
        modes.referrals.inherit(record.roots)
    for mode in record.modes[1:]:
        vfs = others.get(client_name(mode.name, mode.cluster))
        modes.add_other(mode.name, vfs, modes.next_caches(mode.number), mode.cluster)
    for mode, served in zip(record.modes, driver.served_modes, strict=True):
        served.inherit(mode, modes.by_number)


def resume_requests(driver: KernelDriver, record: DriverRecord) -> None:
    """After the commit: continue the unanswered requests, and close the unused backing files."""
    passthrough = driver.own_mode.passthrough
    if passthrough is not None and record.passthrough is not None:
        for number in record.passthrough.unused:
            passthrough.unregister(number)
    for request in record.lock_requests:
        driver.dispatcher.handle(memoryview(request), len(request))
    blocked_requests.resume(driver.dispatcher, record.blocked)
