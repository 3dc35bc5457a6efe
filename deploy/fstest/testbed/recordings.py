"""Reads the flight recorders of a testbed, and selects the events that concern a violation.

Paths are resolved with the recorded names. That needs no mount, and also finds the files that have
been replaced or removed since.
"""

import mmap
import os
from collections.abc import Iterable, Iterator
from pathlib import Path, PurePath
from typing import NamedTuple

from ....fs.flight_recorder import (
    NAMED,
    NO_INODE,
    REQUEST_SENT,
    RING_SUFFIX,
    RecordedEvent,
    events_in,
    events_since,
    name_as_text,
)

RINGS = "rings"
"""The directory for the rings, in the working directory of each server and client."""
OF_FILES_MAX = 120
OF_ALL_MAX = 30
"""The most events in a report: of the affected inodes, and of sessions and leaders."""
HEADING = "  time (s)  process      inode  event"


class Recorded(NamedTuple):
    """An event of the server or client with the name ``process``."""

    at_s: float
    process: str
    event: RecordedEvent

    def line(self, began_s: float) -> str:
        """The event below HEADING, with its time in seconds since ``began_s``."""
        _, inode, kind, details = self.event
        values = " ".join(f"{name}={value}" for name, value in details.items())
        what = f"{kind}: {values}" if values else kind
        return f"{self.at_s - began_s:10.4f}  {self.process:<11} {inode or '-':>6}  {what}"


def read(directories: Iterable[Path]) -> list[Recorded]:
    """The events of all processes that have run in these directories, by time."""
    found = [
        Recorded(event.at_ns / 1e9, directory.name, event)
        for directory in directories
        for ring in (directory / RINGS).glob(f"*{RING_SUFFIX}")
        for event in events_in(ring.read_bytes())
    ]
    return sorted(found, key=lambda record: record.event.at_ns)


def read_since(directory: Path, since_s: float) -> list[RecordedEvent]:
    """The latest events of the processes of one server or client, by time."""
    found: list[RecordedEvent] = []
    for path in (directory / RINGS).glob(f"*{RING_SUFFIX}"):
        if path.stat().st_size:  # a process that finds no space leaves an empty file
            with path.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as ring:
                found += events_since(ring, int(since_s * 1e9))
    return sorted(found, key=lambda event: event.at_ns)


def remove_ended(directory: Path, running_pid: int, retained: int = 0) -> None:
    """Remove the rings of the earlier processes of a server or client, except the latest."""
    rings = (directory / RINGS).glob(f"*{RING_SUFFIX}")
    ended = [ring for ring in rings if ring.stem != str(running_pid)]
    for ring in sorted(ended, key=os.path.getmtime, reverse=True)[retained:]:
        ring.unlink()


def around(
    paths: Iterable[str],
    calls: list[tuple[float, float | None]],
    recorded: list[Recorded],
    began_s: float,
) -> Iterator[str]:
    """The lines of the events of ``paths`` that are nearest to the starts and returns of ``calls``;
    without calls, the latest ones."""
    names = [record.event for record in recorded if record.event.kind == NAMED]
    inodes = {inode for path in paths for inode in _inodes_at(path, names)}
    if not inodes:
        return
    relevant = [
        record
        for record in recorded
        if (record.event.inode == NO_INODE or record.event.inode in inodes)
        and record.event.kind not in (NAMED, REQUEST_SENT)
    ]
    moments_s = [at_s for call in calls for at_s in call if at_s]
    if moments_s and all(ended_s for _, ended_s in calls):
        end_s = max(moments_s)
        relevant = [record for record in relevant if record.at_s <= end_s]
    moments_s = moments_s or [recorded[-1].at_s]
    nearest = sorted(
        range(len(relevant)), key=lambda at: min(abs(relevant[at].at_s - s) for s in moments_s)
    )
    of_files = [at for at in nearest if relevant[at].event.inode != NO_INODE][:OF_FILES_MAX]
    of_all = [at for at in nearest if relevant[at].event.inode == NO_INODE][:OF_ALL_MAX]
    yield HEADING
    following = 0
    for at in sorted(of_files + of_all):
        if at > following:
            yield f"{'...':>10}  {at - following:,} omitted"
        yield relevant[at].line(began_s)
        following = at + 1


def _inodes_at(path: str, names: list[RecordedEvent]) -> set[int]:
    """The inodes that have had a path, and their directory unless there was exactly one. The first
    name, that of the round's directory, is unique."""
    parents: set[int] = set()
    inodes: set[int] = set()
    for part in PurePath(path).parts:
        name = name_as_text(os.fsencode(part))
        parents = inodes
        inodes = {
            event.inode
            for event in names
            if event.details["name"] == name and (not parents or event.details["parent"] in parents)
        }
        if not inodes:
            break
    return inodes if len(inodes) == 1 else inodes | parents
