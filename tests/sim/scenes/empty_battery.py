"""Kills a laptop while it saves a hoarded file, and checks it after an offline restart against
"After a crash" in docs/spec/offline.md."""

import gc
import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import NamedTuple

import trio
from tidefs.client.coda.disconnected.conflicts import Kind
from tidefs.client.coda.disconnected.connectivity import Order

from ..harness.checkers.disconnection import met_servers
from ..harness.client_host import RESTART_AFTER_S
from ..harness.stage import MOMENT_S, Stage, play
from ..harness.user import OpenFile, User
from .trips import Files, Trip, at, files, write

PATH, NEW, BACKUP = "p/f", "p/new", "p/f~"
SAVES = ("in_place", "by_rename", "with_backup", "overwrite", "append", "stays_open")
LINKS = {"connected": Order.NONE, "weak": Order.WEAK, "offline": Order.DISCONNECT}
AFTER_LAST_S = 7.0
"""The write-back log is sent, and the journal is synced, within this time."""


class Case(NamedTuple):
    """``lines``: the length of each text. ``pause_s``: after each step. ``syncs``: the first save
    uses fsync(2)."""

    saves: tuple[str, ...]
    link: str = "connected"
    loses_power: bool = False
    lines: int = 2
    pause_s: float = 0.0
    syncs: bool = False
    is_killed_twice: bool = False


@dataclass(eq=False)
class Inode:
    """All contents that a file has had. ``closed``: the index of those at its last close."""

    contents: list[bytes] = field(default_factory=lambda: [b""])
    closed: int = 0


State = dict[str, tuple[Inode, int]]
"""Each path with its inode, and the index of the oldest contents that belong to this state."""


class Editor:
    """Saves a file step by step, and records each state that the mount may show. A state is
    recorded before its call, which may take effect without returning."""

    def __init__(self, user: User, case: Case) -> None:
        self._user, self._case = user, case
        self._names = {PATH: Inode([text(0, case)]), "p/other": Inode([b"other"])}
        self._number = 0
        self.states: list[State] = []
        self.returned = self.synced = 0
        """The indexes of the states after the last call, and after the last fsync(2)."""
        self._note()

    def _note(self) -> None:
        self.states.append({path: (inode, inode.closed) for path, inode in self._names.items()})

    async def run(self, after_step: Callable[[], Awaitable[None]]) -> None:
        self._after_step = after_step
        for save in self._case.saves:
            self._number += 1
            await getattr(self, save)()
            if self._syncs and save != "stays_open":
                await self._user.sync_directory(at("p"))
                self.synced = self.returned
                await self._step()

    async def _step(self) -> None:
        self.returned = len(self.states) - 1
        await self._after_step()

    @property
    def _syncs(self) -> bool:
        return self._case.syncs and self._number == 1

    async def _write(self, file: OpenFile, inode: Inode, offset: int) -> None:
        data = text(self._number, self._case)
        for start, end in (0, len(data) // 2), (len(data) // 2, len(data)):
            old = inode.contents[-1]
            inode.contents.append(old[: offset + start] + data[start:end] + old[offset + end :])
            await file.write(offset + start, data[start:end])
            await self._step()
        if self._syncs:
            inode.closed = len(inode.contents) - 1
            self._note()
            await file.fsync()
            self.synced = len(self.states) - 1
            await self._step()

    async def _fill(self, file: OpenFile, inode: Inode, offset: int = 0) -> None:
        await self._step()
        await self._write(file, inode, offset)
        inode.closed = len(inode.contents) - 1
        self._note()
        await file.close()
        await self._step()

    async def _create(self, path: str) -> None:
        self._names[path] = inode = Inode()
        self._note()
        await self._fill(await self._user.create(at(path), 0o644), inode)

    async def _rename(self, path: str, new_path: str) -> None:
        self._names[new_path] = self._names.pop(path)
        self._note()
        await self._user.rename(at(path), at(new_path), 0)

    # --- the saves

    async def in_place(self) -> None:
        self._names[PATH].contents.append(b"")
        file = await self._user.open(at(PATH), os.O_WRONLY | os.O_TRUNC)
        await self._fill(file, self._names[PATH])

    async def by_rename(self) -> None:
        await self._create(NEW)
        await self._rename(NEW, PATH)
        await self._step()

    async def with_backup(self) -> None:
        await self._rename(PATH, BACKUP)
        await self._step()
        await self._create(PATH)

    async def overwrite(self) -> None:
        await self._fill(await self._user.open(at(PATH)), self._names[PATH])

    async def append(self) -> None:
        file, inode = await self._user.open(at(PATH), os.O_WRONLY | os.O_APPEND), self._names[PATH]
        await self._fill(file, inode, len(inode.contents[-1]))

    async def stays_open(self) -> None:
        await self._write(await self._user.open(at(PATH)), self._names[PATH], 0)


def text(number: int, case: Case) -> bytes:
    return b"save %d\n" % number * case.lines


def matching(states: list[State], shown: Files, *, may_tear: bool = False) -> list[int]:
    """The indexes of the states that a tree can be in. ``may_tear``: a file that is being written
    can have lost any part of its unsynced writes, as on the disk of the cache."""

    def fits(data: bytes | None, contents: list[bytes]) -> bool:
        return data in contents or (may_tear and len(contents) > 1 and _is_torn(data, contents))

    return [
        index
        for index, state in enumerate(states)
        if state.keys() == shown.keys()
        and all(
            fits(shown[path], inode.contents[oldest:]) for path, (inode, oldest) in state.items()
        )
    ]


def _is_torn(data: bytes | None, contents: list[bytes]) -> bool:
    safe = min(map(len, contents))
    return (
        data is not None
        and safe <= len(data) <= max(map(len, contents))
        and all(any(data[at] == old[at] for old in contents) for at in range(safe))
    )


def _short(shown: Files) -> dict[str, object]:
    return {path: data and (len(data), data[:21], data[-7:]) for path, data in shown.items()}


class _Moments:
    """Counts the moments at which the laptop can die: after each step, message or disk sync."""

    def __init__(self, last: int, scope: trio.CancelScope) -> None:
        self.count = 0
        self._last, self._scope = last, scope

    def passed(self) -> None:
        self.count += 1
        if self.count >= self._last:
            self._scope.cancel()

    async def watch(self, stage: Stage, *words: str) -> None:
        while True:
            await stage.seen(*words)
            self.passed()


async def save_until(trip: Trip, editor: Editor, case: Case, moment: int) -> bool:
    """Return whether the moment has come."""

    async def after_step() -> None:
        moments.passed()
        await trio.sleep(max(MOMENT_S, case.pause_s))

    async def save() -> None:
        await editor.run(after_step)
        await trio.sleep(AFTER_LAST_S)
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        moments = _Moments(moment, nursery.cancel_scope)
        for words in WATCHED:
            nursery.start_soon(moments.watch, trip.stage, *words)
        trip.stage.cluster.mounts["laptop"].tasks.start_soon(save)  # it dies with the mount
    return moments.count >= moment


WATCHED = [
    *(("laptop>", kind) for kind in ("Reintegrate", "Publish", "Commit", "Rename", "Create")),
    (">laptop", "Reintegrated"),
    (">laptop", "Node"),
    ("laptop", "sync"),
]


async def hoarding_trip(stage: Stage, case: Case) -> Trip:
    """A laptop that has hoarded the files, and is in the state of the case."""
    office = await stage.mount("office")
    await office.mkdir(at("p"), 0o755)
    await write(office, PATH, text(0, case))
    await write(office, "p/other", b"other")
    trip = Trip(stage, office, await stage.mount("laptop", "coda"))
    trip.parts.hoard.add("/p", 10, recursive=True)
    assert (await trip.parts.hoard.walk()).missing == []
    trip.parts.order(LINKS[case.link])
    return trip


def kill_at(case: Case, moment: int, losses: str = "") -> bool:
    """Run one case. Return whether it has that many moments. ``losses``: varies what the disk
    loses with the power."""
    results = []

    async def scene(stage: Stage) -> None:
        trip = await hoarding_trip(stage, case)
        editor = Editor(trip.laptop, case)
        results.append(await save_until(trip, editor, case, moment))
        await _check(trip, editor, case, f"{case} {moment}{losses}")

    play(scene)
    return results[0]


async def _check(trip: Trip, editor: Editor, case: Case, seed: str) -> None:
    states, returned, synced = list(editor.states), editor.returned, editor.synced
    trip.stage.kill("laptop")
    await trio.sleep(1)  # the messages that the laptop has sent still arrive
    await trip.restart_offline(power_loss=seed if case.loses_power else "")
    shown = await files(trip.laptop)
    if case.is_killed_twice:
        trip.stage.kill("laptop")
        await trip.restart_offline(power_loss=f"{seed} again" if case.loses_power else "")
        assert await files(trip.laptop) == shown, f"{seed}: the second kill has changed the tree"
    await trio.sleep(RESTART_AFTER_S)
    sent = await files(trip.office)
    if case.loses_power:
        oldest = synced
    else:
        oldest = max(synced, _first_with(states, sent), 0 if case.link == "connected" else returned)
    has_local_writes = case.link != "connected" or case.syncs
    found = matching(states, shown, may_tear=case.loses_power and has_local_writes)
    assert found, f"{seed}: the mount has never shown {_short(shown)}"
    assert found[-1] >= oldest, f"{seed}: {_short(shown)} is state {found}, before {oldest}"

    edited = (shown.get(PATH) or b"") + b"on the train\n"
    await write(trip.laptop, PATH, edited)
    trip.mend()
    trip.parts.order(Order.NONE)
    await met_servers(trip.stage.cluster, "laptop")
    merged = await files(trip.office)
    if case.loses_power:
        unseen = [data for data in sent.values() if data and data not in shown.values()]
        whole = shown if matching(states, shown) else _untorn(states[found[0]], shown)
        kept = [
            [edited],
            *(_since(states, data) for data in unseen if _is_newer(states, data, whole)),
        ]
        lost = [versions for versions in kept if {*versions}.isdisjoint(merged.values())]
        assert not lost, f"{seed}: {_short(merged)} lacks a version of {_short(sent)}"
    else:
        conflicts = [listed for _, listed in trip.parts.local.conflicts.all()]
        assert all(listed.kind == Kind.DAMAGED for listed in conflicts), f"{seed}: {conflicts}"
        assert merged == shown | {PATH: edited}, f"{seed}: {_short(merged)}, {_short(shown)}"


def _first_with(states: list[State], sent: Files) -> int:
    """The last state whose closes the servers have all received."""
    found = matching(states, sent)
    exact = [index for index in found if states[index] != states[max(0, index - 1)]]
    return exact[-1] if exact else 0


def _untorn(state: State, shown: Files) -> Files:
    """A tree in this state, with each torn file at the oldest contents that it can stand for."""
    return {
        path: shown[path] if shown[path] in inode.contents else inode.contents[oldest]
        for path, (inode, oldest) in state.items()
    }


def _since(states: list[State], data: bytes) -> list[bytes]:
    """Contents, and those that the editor has appended to them. The write-back journal can survive
    a power loss, and is sent after the restart."""
    inodes = {inode for state in states for inode, _ in state.values()}
    written = (content for inode in inodes for content in inode.contents)
    return [data, *(content for content in written if content.startswith(data))]


def _is_newer(states: list[State], data: bytes, shown: Files) -> bool:
    """Whether contents were written after all that the laptop shows."""
    inodes = dict.fromkeys(inode for state in states for inode, _ in state.values())
    written = [content for inode in inodes for content in inode.contents if content != b"other"]
    return all(written.index(data) > written.index(old) for old in shown.values() if old in written)


def kill_everywhere(case: Case) -> int:
    """Run a case with each of its moments, and return their number."""
    moment = 1
    while kill_at(case, moment):
        moment += 1
    gc.collect()  # each run leaves about 20 MB in cycles, and `tune_memory` makes collections rare
    return moment
