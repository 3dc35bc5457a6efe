"""Runs a member again, within its process, after its working copy has failed.

Any table in memory may hold something that was read from the failed copy. So the whole member ends
as if it were killed, and recovers from its checkpoint and its log.
"""

import logging
from collections.abc import Awaitable, Callable

import trio

from ..fs.errors import Code, TideError, first_error
from ..fs.limits import REBUILD_DELAY_MAX_MS, REBUILD_DELAY_MS, REBUILD_SHOWN_MS
from ..fs.ports import Ports
from ..fs.rpc.backoff import Backoff
from .storage.write_watch import WriteWatch

FIRST_START_ATTEMPTS = 3
"""A command waits for the first start, and must get the error of a disk that keeps failing."""
_MS_NS = 10**6
_PASSING = (Code.DEVICE_ERROR, Code.NO_SPACE)

log = logging.getLogger(__name__)


class Rebuilds:
    """The runs of one member in one process."""

    def __init__(
        self, ports: Ports, watch: WriteWatch, task_status: trio.TaskStatus[list[str]]
    ) -> None:
        self._clock = ports.clock
        self._backoff = Backoff(
            ports.randomness, first_ms=REBUILD_DELAY_MS, max_ms=REBUILD_DELAY_MAX_MS
        )
        self._watch = watch
        self._task_status = task_status
        self.addresses: list[str] = []
        """The addresses of the first run, with the ports that it was given."""
        self._is_rebuilding = False
        self._count = 0
        self._cause = ""
        self._lost_ns = 0

    def listening(self, addresses: list[str]) -> None:
        """Record that a run has begun to serve."""
        self._is_rebuilding = False
        if not self.addresses:
            self.addresses = addresses
            self._task_status.started(addresses)

    def recent_failure(self) -> str:
        """The cause of the last rebuild, for `tidefs status`; empty if there was none recently."""
        is_recent = self._clock.monotonic_ns() - self._lost_ns < REBUILD_SHOWN_MS * _MS_NS
        return self._cause if is_recent else ""

    async def run(self, member: Callable[[], Awaitable[None]], stopping: trio.Event) -> None:
        """Run ``member`` until it returns, or fails for another reason than its working copy."""
        if self._watch.loss is not None:  # that of the previous process
            self._note(self._watch.loss)
            self._watch.reset()
        while not stopping.is_set():
            try:
                return await member()
            except Exception as error:  # an old page can cause any error, in LMDB or in a decoder
                if not self._is_due(first_error(error)):
                    raise
            self._watch.reset()
            with trio.move_on_after(self._backoff.next_ms() / 1000):
                await stopping.wait()
        return None

    def _is_due(self, error: BaseException) -> bool:
        """Record the end of a run, and return whether another one follows."""
        if self._watch.loss is not None:
            self._note(self._watch.loss)
            return bool(self.addresses) or self._count < FIRST_START_ATTEMPTS
        if isinstance(error, TideError) and error.code in _PASSING and self._is_rebuilding:
            log.warning("the working copy cannot be rebuilt yet: %s", error)
            return bool(self.addresses)
        return False

    def _note(self, loss: TideError) -> None:
        now_ns = self._clock.monotonic_ns()
        if now_ns - self._lost_ns > 2 * REBUILD_DELAY_MAX_MS * _MS_NS:
            self._backoff.reset()
        self._lost_ns = now_ns
        self._cause = loss.detail
        self._count += 1
        self._is_rebuilding = True
        log.warning("%s; it is rebuilt from the checkpoint and the log", loss.detail)
