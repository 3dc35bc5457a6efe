"""A call that waits for chunkservers delays no other mount.

All chunkservers are down, and the calls of one mount on one file are *stranded*. Two colleagues
then work on that file and its directory. None of their calls needs a chunkserver.
"""

import os
import random
from contextlib import suppress

import trio
from tidefs.client.modes import mode_named
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.errors import TideError
from tidefs.fs.limits import KIB

from ..harness.checkers.conditions import ViolationError
from ..harness.stage import Stage
from ..harness.user import User

DIRECTORY = (b"stranded",)
FILE, OTHER = (*DIRECTORY, b"file"), (*DIRECTORY, b"other")
DATA = bytes(range(256)) * 200
CALL_MAX_S = 8.0
"""Less than a session lease, so that no expiry can free a call."""
RETURN_MAX_S = 120.0


async def _read(user: User) -> None:
    assert (await user.read_all(FILE))[1] == DATA


async def _read_part(user: User) -> None:
    file = await user.open(FILE, os.O_RDONLY)
    assert await file.read(20 * KIB, 100) == DATA[20 * KIB :][:100]
    await file.close()


async def _sync(user: User) -> None:
    file = await user.open(FILE, os.O_RDONLY)
    await file.fsync()
    await file.close()


async def _seek(user: User) -> None:
    file = await user.open(FILE, os.O_RDONLY)
    assert await file.next_data(KIB) == KIB
    await file.close()


async def _copy(user: User) -> None:
    source, target = await user.open(FILE, os.O_RDONLY), await user.open(OTHER, os.O_WRONLY)
    await target.copy_from(source, KIB, 0, DATA[KIB : 2 * KIB])
    await source.close()
    await target.close()


STRANDED_CALLS = {"read": _read, "part": _read_part, "sync": _sync, "seek": _seek, "copy": _copy}


async def _work_beside(colleagues: list[User], chance: random.Random) -> None:
    path = FILE

    async def rename(user: User) -> None:
        nonlocal path
        old, path = path, (*DIRECTORY, path[-1] + b"'")
        await user.rename(old, path, 0)

    calls = {
        "rename": rename,
        "list": lambda user: user.entries(DIRECTORY),
        "stat": lambda user: user.look(path),
        "chmod": lambda user: user.change(path, NewAttributes(mode=0o640)),
        "link": lambda user: user.link(path, (*DIRECTORY, b"link")),
        "mkdir": lambda user: user.mkdir((*DIRECTORY, b"new"), 0o755),
        "touch the other file": lambda user: user.change(OTHER, NewAttributes(mtime_ns=1)),
    }
    order = chance.sample(sorted(calls), len(calls))
    calls["remove"] = lambda user: user.unlink(path)
    for name in [*order, "remove", "list"]:
        user = chance.choice(colleagues)
        with trio.move_on_after(CALL_MAX_S) as timeout:
            await calls[name](user)
            await user.sync_directory(DIRECTORY)
        if timeout.cancelled_caught:
            raise ViolationError(f"no progress: `{name}` waits for another mount's stranded call")
        await trio.sleep(chance.choice((0, 0.05, 2)))


async def strand_calls(stage: Stage, seed: int, mode: str, calls: tuple[str, ...] = ()) -> None:
    """The seed chooses the stranded calls, unless they are given."""
    chance = random.Random(f"{seed} stranded")
    colleagues = [await stage.mount(f"beside{at}") for at in (1, 2)]
    await colleagues[0].mkdir(DIRECTORY, 0o755)
    for path, data in ((FILE, DATA), (OTHER, b"other")):
        file = await colleagues[0].create(path, 0o644)
        await file.write(0, data)
        await file.fsync()
        await file.close()
    reader = await stage.mount("stranded", mode)
    await reader.entries(DIRECTORY)
    chunkservers, is_silent = stage.cluster.chunkservers, chance.random() < 0.5
    for server in chunkservers:
        server.stop(machine=is_silent)
    await trio.sleep(chance.choice((0, 20)))  # the leader may know by then
    async with trio.open_nursery() as nursery:
        for name in calls or ("read", *chance.sample(sorted(STRANDED_CALLS), 2)):
            nursery.start_soon(_strand, reader, name, mode)
        await trio.sleep(chance.choice((0.5, 3, 15)))
        await _work_beside(colleagues, chance)
        for server in chunkservers:
            server.start()
        nursery.cancel_scope.deadline = trio.current_time() + RETURN_MAX_S
    if nursery.cancel_scope.cancelled_caught:
        raise ViolationError("no progress: a stranded call does not end with the outage")


async def _strand(user: User, name: str, mode: str) -> None:
    """An open that fetches the whole file has no descriptor yet, so the removal can fail it."""
    with suppress(*(TideError,) if mode_named(mode).session_semantics else ()):
        await STRANDED_CALLS[name](user)
