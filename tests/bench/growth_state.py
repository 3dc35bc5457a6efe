"""Synthetic metadata for ``growth.py``: files and chunks that no client has written."""

import json
import os
import traceback
from collections.abc import Callable, Iterator
from itertools import islice
from pathlib import Path
from typing import Any

from tidefs.fs.attributes import Kind
from tidefs.fs.codec import decode, pack, unpack
from tidefs.fs.ids import version_of
from tidefs.fs.limits import CHUNK_BYTES, REPORT_CHUNKS_PER_MESSAGE
from tidefs.fs.messages.base import Request
from tidefs.fs.messages.chunk import ChunkReport, ReportChunks
from tidefs.fs.messages.hello import CHUNKSERVER
from tidefs.metaserver.state.entries import AdmitServer, FormatCluster, LogEntry
from tidefs.metaserver.state.machine import State

CLUSTER = "bench"
SERVERS = (11, 12, 13)
ROOT = 1
COMMIT_EVERY = 10_000


class Synthetic:
    """Populates a state directly through its tables, and calls ``commit`` periodically."""

    def __init__(self, state: State, commit: Callable[[], None]) -> None:
        self.state = state
        self._commit = commit
        self._apply(FormatCluster(CLUSTER, len(SERVERS), 0o755, 0, 0))
        for server in SERVERS:
            self._apply(AdmitServer(server, CHUNKSERVER, f"host{server}", []))

    def _apply(self, request: Request[Any]) -> None:
        totals = self.state.tables.totals
        index = totals.applied_index + 1
        fields = unpack(pack(request))
        applied = self.state.apply(LogEntry(index, 1, index, 0, 0, 0, request.METHOD, fields, b""))
        assert not isinstance(applied.reply, Exception), applied.reply

    def add_files(self, names: list[bytes], chunks_each: int = 0) -> None:
        """Add files to the root directory, with ``chunks_each`` chunks each."""
        tables = self.state.tables
        root = tables.inodes.require(ROOT)
        for number, name in enumerate(names):
            inode = tables.inodes.new(Kind.FILE, 0o644, 0, 0, 0)
            inode.links, inode.size = 1, chunks_each * CHUNK_BYTES
            for index in range(chunks_each):
                handle = tables.totals.next_handle
                tables.totals.next_handle += 1
                tables.chunks.add(inode, index, handle, version_at(handle))
                if index % COMMIT_EVERY == COMMIT_EVERY - 1:
                    self._commit()
            tables.chunks.account(inode)
            tables.names.add(root, name, inode, 0)
            tables.inodes.put(inode)
            if number * (chunks_each + 1) % COMMIT_EVERY <= chunks_each:
                self._commit()
        tables.inodes.put(root)
        self.finish()

    def finish(self) -> None:
        """Reset the applied index and term, so that a new log can continue the state."""
        totals = self.state.tables.totals
        totals.applied_index = totals.applied_term = 0
        self.state.tables.put_totals()
        self._commit()


def version_at(handle: int) -> int:
    """A distinct version per chunk, as separate write grants would produce."""
    return version_of(1, handle)


def reports(handles: Iterator[int]) -> Iterator[ReportChunks]:
    """The reports of a chunkserver with these chunks, decoded as the leader receives them."""
    while some := list(islice(handles, REPORT_CHUNKS_PER_MESSAGE)):
        found = [ChunkReport(handle, version_at(handle), True) for handle in some]
        yield decode(ReportChunks, pack(ReportChunks(found, last=False)))
    yield ReportChunks([], last=True)


class Apart:
    """Runs a function in a forked process, to isolate its memory use."""

    def __init__(self, work: Callable[[], object]) -> None:
        """Start the process. Must not be called while trio runs in this thread."""
        self._out_of, into = os.pipe()
        self._pid = os.fork()
        if not self._pid:
            status = 1
            try:
                with os.fdopen(into, "w") as file:
                    json.dump(work(), file)
                status = 0
            except BaseException:
                traceback.print_exc()
            finally:
                os._exit(status)
        os.close(into)

    def outcome(self) -> Any:
        """Wait for the result. Raises SystemExit if the process fails."""
        with os.fdopen(self._out_of) as file:
            found = file.read()
        if os.waitpid(self._pid, 0)[1]:
            raise SystemExit("a measurement failed")
        return json.loads(found)


def apart(work: Callable[[], object]) -> Any:
    """Run ``work`` in a forked process, and return its result."""
    return Apart(work).outcome()


def own_bytes(pid: int | str = "self") -> int:
    """The resident anonymous memory of a process."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return int(next(line.split()[1] for line in lines if line.startswith("RssAnon:"))) * 1024
