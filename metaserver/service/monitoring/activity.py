"""The load of each session on each volume, for ``tidefs top``.

The leader measures metadata operations itself. Data operations are reported by the clients: a
chunkserver knows neither sessions nor volumes, and does not see reads of local chunk files.
"""

from collections import OrderedDict
from collections.abc import Iterator
from functools import partial

import trio

from ....fs.errors import TideError
from ....fs.messages import meta, modlog
from ....fs.messages.base import Message
from ....fs.messages.monitoring import (
    TRANSFERS_MAX,
    WATCH_MS,
    Activity,
    ActivityRow,
    GetTransfers,
    Load,
    Transfers,
)
from ....fs.replicated_limits import REINTEGRATED_AT_ONCE_MAX
from ....fs.rpc.peer import Incoming
from ...state.snapshot_reads import live_inode_for
from ..leader import Leader

ROWS_MAX = 2_000
CACHED_MAX = 10_000
"""The number of inodes, and of chunks, whose volume is cached."""
REPORT_WAIT_S = 0.25
"""How long to wait for the clients' reports. A later report appears in the next reply."""
SESSIONS_PER_SLICE = 100
REPORTED_MAX = 1 << 48
TOTAL_MAX = (1 << 63) - 1
HOST_MAX = 64

UNKNOWN_VOLUME = 0
OTHER_SESSIONS = 0
_WATCH_NS = WATCH_MS * 10**6
_NOT_OPERATIONS = frozenset({meta.KeepAlive, meta.OpenSession, meta.ResumeSession})


class _Sum:
    """A mutable accumulator for a ``Load``."""

    __slots__ = ("latency_ns", "operations", "read_bytes", "written_bytes")

    def __init__(self) -> None:
        self.operations = self.read_bytes = self.written_bytes = self.latency_ns = 0

    def add(self, operations: int, read_bytes: int, written_bytes: int, latency_ns: int) -> None:
        self.operations += operations
        self.read_bytes += read_bytes
        self.written_bytes += written_bytes
        self.latency_ns += latency_ns

    def load(self) -> Load:
        values = self.operations, self.read_bytes, self.written_bytes, self.latency_ns // 1000
        return Load(*(min(value, TOTAL_MAX) for value in values))


class _Row:
    def __init__(self, host: str, pid: int, volume: str) -> None:
        self.host = host
        self.pid = pid
        self.volume = volume
        self.metadata = _Sum()
        self.data = _Sum()
        self.ended_ns: int | None = None
        """When the end of the session was noticed."""


class Measurement:
    """One uninterrupted measurement of one leader."""

    def __init__(self, leader: Leader) -> None:
        self.leader = leader
        self._reservations = leader.chunks.reservations
        self._now_ns = leader.ports.clock.monotonic_ns
        self._id = leader.ports.randomness.bytes(8)
        self._began_ns = self._requested_ns = self._now_ns()
        self._rows: dict[tuple[int, int], _Row] = {}
        """The rows, by session and volume."""
        self._volume_by_inode: OrderedDict[int, int] = OrderedDict()
        self._volume_by_handle: OrderedDict[int, int] = OrderedDict()
        self._awaited: set[int] = set()
        """The sessions with a ``GetTransfers`` in flight."""
        self._all_reported = trio.Event()

    @property
    def is_abandoned(self) -> bool:
        """Whether no report was requested for WATCH_MS."""
        return self._now_ns() - self._requested_ns > _WATCH_NS

    async def report(self) -> Activity:
        """Collect the data operations of the clients, and return the sums."""
        self._requested_ns = self._now_ns()
        sessions = [record.session for record in self.leader.state.sessions()]
        self._forget_ended(set(sessions))
        for number, session in enumerate(sessions, 1):
            self._request_transfers(session)
            if number % SESSIONS_PER_SLICE == 0:
                await trio.lowlevel.checkpoint()
        if self._awaited:
            with trio.move_on_after(REPORT_WAIT_S):
                await self._all_reported.wait()
        rows = [
            ActivityRow(
                session, row.host, row.pid, root, row.volume, row.metadata.load(), row.data.load()
            )
            for (session, root), row in self._rows.items()
        ]
        elapsed_us = (self._now_ns() - self._began_ns) // 1000
        return Activity(self._id, elapsed_us, rows)

    def _forget_ended(self, live: set[int]) -> None:
        """Drop the rows of ended sessions, once every watcher has had time to see them."""
        for key, row in list(self._rows.items()):
            if key[0] in live or key[0] == OTHER_SESSIONS:
                continue
            if row.ended_ns is None:
                row.ended_ns = self._requested_ns
            elif self._requested_ns - row.ended_ns > _WATCH_NS:
                del self._rows[key]

    def _row(self, session: int, volume: int) -> _Row:
        row = self._rows.get((session, volume))
        if row is not None:
            return row
        if len(self._rows) >= ROWS_MAX:
            return self._rows.setdefault((OTHER_SESSIONS, UNKNOWN_VOLUME), _Row("", 0, ""))
        record = self.leader.state.session(session)
        volumes = self.leader.state.tables.volumes
        host, pid = ("", 0) if record is None else (record.host[:HOST_MAX], record.pid)
        name = volumes.get(volume).name if volume and volumes.exists(volume) else ""
        row = self._rows[session, volume] = _Row(host, pid, name)
        return row

    # --- metadata operations -----------------------------------------------------------------

    def observe(
        self, incoming: Incoming, outcome: Message | TideError, latency_ns: int, reply_bytes: int
    ) -> None:
        """Count an answered request. Its content has not necessarily been validated."""
        session = self.leader.connections.session_on(incoming.peer)
        if not session or type(incoming.request) in _NOT_OPERATIONS:
            return
        for inode, written_bytes in _operations_in(incoming):
            row = self._row(session, self._volume_of_inode(inode))
            row.metadata.add(1, reply_bytes, written_bytes, latency_ns)
            reply_bytes = 0
        if type(outcome) is meta.Layout and outcome.chunks:
            # The chunks of a temporary file are deleted by the time the client reports their load.
            volume = self._volume_of_chunk(outcome.chunks[0].handle)
            for location in outcome.chunks[1:]:
                _remember(self._volume_by_handle, location.handle, volume)

    def _volume_of_inode(self, inode: object) -> int:
        if type(inode) is not int:
            return UNKNOWN_VOLUME
        volume = self._volume_by_inode.get(inode)
        if volume is None:
            state = self.leader.state
            try:
                volume = state.tables.inodes.require(live_inode_for(state, inode)).volume
            except TideError:
                return UNKNOWN_VOLUME
            _remember(self._volume_by_inode, inode, volume)
        return volume

    # --- data operations ---------------------------------------------------------------------

    def _request_transfers(self, session: int) -> None:
        peer = self.leader.connections.peer_of(session)
        if peer is not None and session not in self._awaited:
            self._awaited.add(session)
            peer.post(GetTransfers(), done=partial(self._reported, session))

    def _reported(self, session: int, outcome: Transfers | TideError, _: memoryview) -> None:
        self._awaited.discard(session)
        if not self._awaited:
            self._all_reported.set()
            self._all_reported = trio.Event()
        if isinstance(outcome, TideError):
            return
        for handle, load in outcome.chunks[: TRANSFERS_MAX + 1]:
            values = load.operations, load.read_bytes, load.written_bytes, load.latency_us * 1000
            if all(0 <= value <= REPORTED_MAX for value in values):
                self._row(session, self._volume_of_chunk(handle)).data.add(*values)

    def _volume_of_chunk(self, handle: int) -> int:
        state = self.leader.state
        if not 0 < handle < state.totals.next_handle:
            return UNKNOWN_VOLUME
        volume = self._volume_by_handle.get(handle)
        if volume is None:
            chunk = self._reservations.of(handle) or state.chunk(handle)
            if chunk is None:
                return UNKNOWN_VOLUME
            volume = chunk.volume
            _remember(self._volume_by_handle, handle, volume)
        return volume


def _remember(volumes: OrderedDict[int, int], key: int, volume: int) -> None:
    """Cache a volume. Neither an inode nor a chunk ever changes its volume."""
    volumes[key] = volume
    if len(volumes) > CACHED_MAX:
        volumes.popitem(last=False)


def _operations_in(incoming: Incoming) -> Iterator[tuple[object, int]]:
    """The inode and the written bytes of each operation in a request. The first field of a nested
    request is its inode or its directory."""
    request = incoming.request
    if type(request) is modlog.Reintegrate:
        left_bytes = len(incoming.payload)
        for change in request.changes[:REINTEGRATED_AT_ONCE_MAX]:
            is_write = change.method == meta.Commit.METHOD
            written_bytes = min(max(change.payload_bytes, 0), left_bytes) if is_write else 0
            left_bytes -= written_bytes
            yield change.fields[0] if change.fields else None, written_bytes
    elif type(request) is meta.Compound:
        yield request.steps[0].fields[0] if request.steps and request.steps[0].fields else None, 0
    else:
        inode = getattr(request, "inode", 0) or getattr(request, "parent", 0)
        if not inode and (inodes := getattr(request, "inodes", None)):
            inode = inodes[0]
        yield inode, len(incoming.payload) if type(request) is meta.Commit else 0
