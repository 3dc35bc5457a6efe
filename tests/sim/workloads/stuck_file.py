"""While the chunkservers accept no data of one file, all other calls of all mounts finish.

The *writer* changes the file, and perhaps renames it. It and two colleagues then work beside the
file, and an administrator creates snapshots and changes the volume. None of those calls needs a
chunkserver. A further mount reads the stuck file: it waits, and gets no outdated contents.
"""

import os
import random
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

import trio
from tidefs.client.modes import mode_named
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import KIB, MIB, PARKED_NAMED_AFTER_MS, WRITE_TIMEOUT_MS
from tidefs.fs.messages.snapshots import CreateSnapshot
from tidefs.fs.messages.volumes import Settings, SetVolume

from ..harness.checkers.conditions import ViolationError
from ..harness.stage import Stage
from ..harness.user import Path, User

DIRECTORY, ELSEWHERE = (b"stuck",), (b"not stuck",)
FILE, NEW_NAME, OTHER = ((*DIRECTORY, name) for name in (b"file", b"renamed", b"other"))
OLD, MORE = b"o" * 50 * KIB, b"m" * 30 * KIB
FIRST_CALL_MAX_S = (PARKED_NAMED_AFTER_MS + WRITE_TIMEOUT_MS) / 1000 + 5
"""A rename waits for its data, and for the end of an attempt to store it."""
CALL_MAX_S = 8.0
"""The limit of all later calls. Less than a session lease, so that no expiry can free a call."""
SNAPSHOT_MAX_S = 25.0
"""A snapshot waits a session lease for the chunkservers that have gone."""
RETURN_MAX_S = 90.0


async def _put(user: User, path: Path, data: bytes, *, sync: bool = False) -> None:
    file = await user.create(path, 0o644)
    await file.write(0, data)
    if sync:
        await file.fsync()
    await file.close()


async def _write(user: User, offset: int, flags: int = 0, *, sync: bool = False) -> None:
    file = await user.open(FILE, os.O_WRONLY | flags)
    await file.write(offset, MORE)
    if sync:
        await file.fsync()
    await file.close()


async def _rename(user: User, old: Path, new: Path) -> None:
    """Repeat a rename that is refused because the data of its file is not stored."""
    while True:
        try:
            await user.rename(old, new, 0)
        except TideError as error:
            if error.code is not Code.NO_REPLICA:
                raise
            await trio.sleep(1)
        else:
            return


async def _rotate(user: User) -> None:
    await _write(user, 0, os.O_APPEND)
    await _rename(user, FILE, NEW_NAME)


async def _save(user: User) -> None:
    await _put(user, NEW_NAME, MORE)
    await _rename(user, NEW_NAME, FILE)


STUCK_WRITES: dict[str, tuple[Callable[[User], Awaitable[None]], Path, bytes]] = {
    "append": (lambda user: _write(user, 0, os.O_APPEND), FILE, OLD + MORE),
    "overwrite": (lambda user: _write(user, 0), FILE, MORE + OLD[len(MORE) :]),
    "fsync": (lambda user: _write(user, len(OLD), sync=True), FILE, OLD + MORE),
    "hole": (lambda user: _write(user, MIB), FILE, OLD.ljust(MIB, b"\0") + MORE),
    "create": (lambda user: _put(user, NEW_NAME, MORE), NEW_NAME, MORE),
    "rotate": (_rotate, NEW_NAME, OLD + MORE),
    "save": (_save, FILE, MORE),
}
"""Each with the path and the contents of the file afterwards."""
OUTAGES = ("killed", "silent", "cut")
"""What happens to the chunkservers. ``cut``: only the writer cannot reach them."""


@contextmanager
def _outage(stage: Stage, kind: str) -> Iterator[None]:
    servers, network = stage.cluster.chunkservers, stage.cluster.network
    for server in servers:
        if kind == "cut":
            network.block("writer", server.host, hold=False)
        else:
            server.stop(machine=kind == "silent")
    yield
    for server in servers:
        if kind == "cut":
            network.open("writer", server.host)
        else:
            server.start()


async def _finishes(name: str, most_s: float, call: Awaitable[object]) -> None:
    with trio.move_on_after(most_s):
        await call
        return
    raise ViolationError(f"no progress: `{name}` waits for a stuck file")


async def _snapshot(user: User, directory: Path) -> None:
    inode = (await user.look(directory)).inode
    await user.vfs.core.meta.call(CreateSnapshot(inode, b"s", nonce=b"n"))


async def _work_beside(users: list[User], chance: random.Random) -> None:
    async def read(user: User) -> None:
        assert (await user.read_all(OTHER))[1] == b"other"

    async def save(user: User) -> None:
        temporary = (*DIRECTORY, b"temporary%d" % users.index(user))
        await _put(user, temporary, b"saved", sync=True)
        await user.rename(temporary, (*DIRECTORY, b"saved%d" % users.index(user)), 0)

    calls = {
        "list": lambda user: user.entries(DIRECTORY),
        "list the root": lambda user: user.entries(()),
        "read": read,
        "save": save,
        "chmod": lambda user: user.change(OTHER, NewAttributes(mode=0o640)),
        "mkdir": lambda user: user.mkdir((*DIRECTORY, b"%d" % users.index(user)), 0o755),
        "write elsewhere": lambda user: _put(user, (*ELSEWHERE, b"%d" % users.index(user)), b"x"),
    }
    work = [(name, user) for name in calls for user in users]
    for name, user in chance.sample(work, len(work)):
        await _finishes(name, CALL_MAX_S, calls[name](user))
        await _finishes(f"sync after {name}", CALL_MAX_S, user.sync_directory(DIRECTORY))
        await trio.sleep(chance.choice((0, 0.05, 1)))


async def work_beside_stuck_file(
    stage: Stage, seed: int, mode: str, write: str = "", outage: str = ""
) -> None:
    """The seed chooses the write and the outage, unless they are given. A mount that can work
    offline does not wait for chunkservers, so the writer then has mode ``strict``."""
    chance = random.Random(f"{seed} stuck file")
    change, path, contents = STUCK_WRITES[write or chance.choice(sorted(STUCK_WRITES))]
    mode = "strict" if mode_named(mode).disconnects else mode
    writer = await stage.mount("writer", mode)
    colleagues = [await stage.mount(f"colleague{at}") for at in (1, 2)]
    reader = await stage.mount("reader")
    for directory in DIRECTORY, ELSEWHERE:
        await writer.mkdir(directory, 0o755)
    await _put(writer, FILE, OLD, sync=True)
    await _put(writer, OTHER, b"other", sync=True)
    await colleagues[0].entries(())
    await colleagues[0].entries(ELSEWHERE)
    await writer.entries(DIRECTORY)

    async def write_and_read() -> None:
        await change(writer)
        if (await reader.read_all(path))[1] != contents:
            raise ViolationError("another mount reads a stuck file without its last writes")

    async with trio.open_nursery() as nursery:
        with _outage(stage, outage or chance.choice(OUTAGES)):
            nursery.start_soon(write_and_read)
            await trio.sleep(chance.choice((0.1, 3)))
            nursery.start_soon(_snapshot, reader, DIRECTORY)
            await _finishes("write", CALL_MAX_S, _put(colleagues[0], (*ELSEWHERE, b"a"), b"x"))
            await _finishes("list", FIRST_CALL_MAX_S, colleagues[0].entries(DIRECTORY))
            await _finishes("sync", FIRST_CALL_MAX_S, writer.sync_directory(DIRECTORY))
            await _work_beside([writer, *colleagues], chance)
            await _finishes("snapshot", SNAPSHOT_MAX_S, _snapshot(colleagues[0], ELSEWHERE))
            setting = colleagues[1].vfs.core.meta.call(SetVolume(ROOT, Settings(bytes_max=0)))
            await _finishes("volume set", CALL_MAX_S, setting)
        nursery.cancel_scope.deadline = trio.current_time() + RETURN_MAX_S
    if nursery.cancel_scope.cancelled_caught:
        raise ViolationError("no progress: a stuck file is not stored after the outage")
