"""Retries operations that the servers cannot complete yet, and times out on a soft mount.

A hard mount waits for its servers indefinitely. On a soft mount an operation fails with TIMED_OUT
after the mount's timeout (nfs(5)). ``timeout_ms`` is that timeout, or None on a hard mount.

The next server to try is chosen elsewhere: in ``leader_link.py`` for metaservers, and in
``chunkserver.py`` for the replicas of a chunk.
"""

import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

import trio

from ...fs.errors import Code, ErrorData, TideError
from ...fs.limits import BACKOFF_FIRST_MS, BACKOFF_MAX_MS, DATA_TIMEOUT_MS, PARKED_AFTER_MS
from ...fs.ports.clock import Clock
from ...fs.rpc.backoff import exact_delay

NS_PER_MS = 1_000_000

SPACE_TIMEOUT_MS = 120_000
"""How long a write waits for the trash to be purged."""

FULL_ATTEMPTS = 4
FULL_TIMEOUT_MS = 2_000
"""The leader replaces a full replica if it can, and learns the free space from each heartbeat. A
write that still meets a full replica after this many attempts and this much time fails with
NO_SPACE."""

DAMAGED_ATTEMPTS = 4
"""A grant names a replica with known damage only if no other replica is available."""

LEASE_RETRY_MS = 5
LEASE_RETRY_MAX_MS = 100
LEASE_RETRY_FACTOR = 1.25

_DATA_MISSING = frozenset({Code.BAD_CHECKSUM, Code.NO_CHUNK})
"""No reachable replica has the data. A server that has it may be starting, but if none appears, an
application must not hang for ever on lost data."""


@contextmanager
def time_limit(timeout_ms: int | None, describe: Callable[[], str]) -> Iterator[None]:
    """Cancel the body after a soft mount's timeout, and raise TIMED_OUT with ``describe()``."""
    if timeout_ms is None:
        yield
        return
    with trio.move_on_after(timeout_ms / 1000):
        yield
        return
    raise _timed_out(timeout_ms, describe())


class Retry:
    """The retry state of one operation whose caller handles each failed attempt.

    An attempt is never interrupted: a soft mount fails after the first attempt that ends too late.
    """

    def __init__(self, clock: Clock, timeout_ms: int | None) -> None:
        self._clock = clock
        self._timeout_ms = timeout_ms
        self._began_ns = clock.monotonic_ns()
        self._pauses = 0
        self._full_attempts = 0
        self._damaged_attempts = 0
        self._full_since_ns = 0
        self._refused_at_ms = math.inf
        """When data or space was first missing. An outage before that does not count."""

    def classify(self, error: TideError) -> TideError:
        """Return the error of a write attempt, or NO_SPACE if full replicas have failed it
        repeatedly, or BAD_CHECKSUM if damaged replicas have."""
        if error.data.is_damaged:
            self._damaged_attempts += 1
            if self._damaged_attempts >= DAMAGED_ATTEMPTS:
                return TideError(Code.BAD_CHECKSUM, error.detail)
        if not error.data.is_disk_full:
            return error
        now_ns = self._clock.monotonic_ns()
        if not self._full_attempts:
            self._full_since_ns = now_ns
        self._full_attempts += 1
        waited_ms = (now_ns - self._full_since_ns) // NS_PER_MS
        if self._full_attempts < FULL_ATTEMPTS or waited_ms < FULL_TIMEOUT_MS:
            return error
        return TideError(Code.NO_SPACE, error.detail)

    async def pause(self, error: TideError) -> None:
        """Wait until the next attempt is due, or raise: TIMED_OUT on a soft mount, and ``error``
        itself if the data seems to be lost or no space becomes free."""
        tried_ms = (self._clock.monotonic_ns() - self._began_ns) // NS_PER_MS
        if self._timeout_ms is not None and tried_ms >= self._timeout_ms:
            raise _timed_out(tried_ms, str(error)) from error
        if error.code in _DATA_MISSING or error.code is Code.NO_SPACE:
            self._refused_at_ms = min(self._refused_at_ms, tried_ms)
            limit_ms = SPACE_TIMEOUT_MS if error.code is Code.NO_SPACE else DATA_TIMEOUT_MS
            if tried_ms - self._refused_at_ms >= limit_ms:
                raise error
        delay_ms = exact_delay(self._pauses, BACKOFF_FIRST_MS, BACKOFF_MAX_MS)
        self._pauses += 1
        await trio.sleep(max(delay_ms, error.delay_ms) / 1000)


class ParkingRetry(Retry):
    """The retry state of a write whose data may be able to wait outside the write-back log."""

    def __init__(self, clock: Clock, timeout_ms: int | None, may_park: Callable[[], bool]) -> None:
        super().__init__(clock, timeout_ms)
        self._may_park = may_park

    async def pause(self, error: TideError) -> None:
        """Also raises NO_REPLICA after PARKED_AFTER_MS, unless the error has a limit of its own."""
        has_limit = error.is_disk_full or error.is_damaged or error.code in _DATA_MISSING
        tried_ms = (self._clock.monotonic_ns() - self._began_ns) // NS_PER_MS
        if tried_ms >= PARKED_AFTER_MS and not has_limit and self._may_park():
            raise TideError(Code.NO_REPLICA, str(error)) from error
        await super().pause(error)


async def request_until(is_leased: Callable[[], bool], ask: Callable[[], Awaitable[None]]) -> None:
    """Request a lease until one is granted. No other task runs between the grant and the return.

    The servers grant none while a session changes the inode or has yet to answer its recall. That
    is usually brief, but a dead session is waited for until its session lease ends, so the delays
    grow.
    """
    refusals = 0
    while not is_leased():
        await ask()
        if not is_leased():
            delay_ms = exact_delay(refusals, LEASE_RETRY_MS, LEASE_RETRY_MAX_MS, LEASE_RETRY_FACTOR)
            refusals += 1
            await trio.sleep(delay_ms / 1000)


def _timed_out(after_ms: int, reason: str) -> TideError:
    detail = f"no answer within {after_ms} ms: {reason}"
    return TideError(Code.TIMED_OUT, detail, data=ErrorData(is_soft_timeout=True))
