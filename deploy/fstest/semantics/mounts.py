"""Mounts one cluster temporarily, several times in each mode.

On exit, the test files are removed, also from the trash, and the mounts are always unmounted.
"""

import os
import shutil
import threading
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

import trio

from ....fs.ports.randomness import RealRandomness
from ...admin.restores.trash import purge_below
from ...local_cluster.cluster_directory import Echo
from ...local_cluster.processes import last_log_line
from ..testbed.clients import Client, mount_all, unmount_all, unwritable_root
from ..testbed.layout import Layout
from .lanes import Lane, result_of
from .plan import REMOVER, Plan
from .steps import NAMES

DIRECTORY_PREFIX = "tidefs-semantics-"
"""The name prefix of the test directory in the root of the file system."""
REMOVAL_MAX_S = END_MAX_S = 30

Progress = Callable[[int], None]


class Site(NamedTuple):
    """The mount points of each mode, and the name of the test directory in the root."""

    points: Mapping[str, Sequence[Path]]
    directory: str


@asynccontextmanager
async def mounted(
    source: str, plans: Sequence[Plan], layout: Layout, echo: Echo
) -> AsyncIterator[Site]:
    """Yield the mounts of SOURCE that the plans need, with a new directory in the root of the file
    system and a subdirectory for each share. One plan must have the mode REMOVER.

    The root and the new directory do not change until the end. A change would recall the leases of
    all mounts, and add round trips to their steps. Failure if mounting or creating a directory
    fails.
    """
    clients = [
        Client(f"{plan.mode}-{name}", plan.mode, source, layout, uses_cache_home=True)
        for plan in plans
        for name in NAMES[: plan.mounts]
    ]
    points = {
        plan.mode: [Path(one.point) for one in clients if one.mode == plan.mode] for plan in plans
    }
    await mount_all(clients)
    # The remover ends last, so that no other mount changes the directory or holds leases in it.
    remover = next(one for one in clients if one.mode == REMOVER)
    directory = Path(remover.point, DIRECTORY_PREFIX + RealRandomness().bytes(4).hex())
    lane = Lane("files")
    try:
        await result_of(lane.start(partial(_create, Path(clients[0].point, directory.name), plans)))
        yield Site(points, directory.name)
    finally:
        with trio.CancelScope(shield=True):
            await _end([one for one in clients if one is not remover], echo)
            if not await _while_advancing(lane, partial(_remove, directory)):
                echo(
                    f"{directory.name} in the root of the file system could not be removed:"
                    " remove it yourself"
                )
            elif not await _while_advancing(lane, partial(purge_below, directory)):
                echo(
                    "the trash may hold files of the tests:"
                    f" `tidefs trash empty MOUNTPOINT/{directory.name}`"
                )
            lane.close()
            await _end([remover], echo)


def _create(directory: Path, plans: Sequence[Plan]) -> None:
    try:
        directory.mkdir(mode=0o700)
        for share in (share for plan in plans for share in plan.shares):
            (directory / share.directory).mkdir()
    except OSError as error:
        raise unwritable_root(error.strerror or str(error)) from None


async def _end(clients: Sequence[Client], echo: Echo) -> None:
    await unmount_all(clients, END_MAX_S)
    for client in clients:
        if client.is_running:
            echo(f"killing the client of {client.point}: it did not stop")
        elif client.exit_code:
            echo(f"the client of {client.point} failed: {last_log_line(client.log, 0)}")


def _remove(directory: Path, progress: Progress) -> bool:
    """Remove the directory, one run at a time, and return whether it is gone."""
    try:
        for number, path in enumerate([*directory.glob("*/*"), directory]):
            progress(number)
            shutil.rmtree(path, ignore_errors=True)
    except OSError:
        return False
    return not os.path.lexists(directory)


async def _while_advancing(lane: Lane, work: Callable[[Progress], bool]) -> bool:
    """The result of the work; False if it stalls, as in an outage. Many rounds leave many files, so
    the whole work has no time limit."""
    advanced = threading.Event()
    outcome = lane.start(lambda: work(lambda count: advanced.set()))
    while True:
        with trio.move_on_after(REMOVAL_MAX_S):
            return await result_of(outcome)
        if not advanced.is_set():
            return False
        advanced.clear()
