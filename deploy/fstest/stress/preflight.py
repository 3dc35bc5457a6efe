"""The checks of a file system that outlives the test, before the first round."""

import os
from contextlib import suppress
from pathlib import Path

import trio

from ....fs.limits import MIB
from ....fs.ports.randomness import RealRandomness
from ...admin.mounts.call import is_in_tidefs
from ...admin.restores.trash import purge_below
from ...exits import Exit, Failure
from ..testbed.janitor import Janitor
from ..testbed.spare_space import spare_space
from .model import DIRECTORY_PREFIX, Mount, Plan
from .workloads.catalogue import HOLE_BYTES

WORKER_BYTES, WORKER_INODES = 10 * MIB, 1_000
"""What one workload on one mount creates in a round, including the files that it deletes."""


async def check_file_system(plan: Plan, mounts: list[Mount], janitor: Janitor) -> None:
    """OSError if the first mount refuses a new directory. Failure if the mounts show different
    directories, or if a round could cause an early purge of the trash of TideFS."""
    name = DIRECTORY_PREFIX + RealRandomness().bytes(4).hex()
    probes = [os.path.join(mount.point, name) for mount in mounts]
    await trio.to_thread.run_sync(_check_space, plan, Path(mounts[0].point), abandon_on_cancel=True)
    janitor.duties.directories = probes
    janitor.update()
    await trio.to_thread.run_sync(_check_same_directory, probes, abandon_on_cancel=True)
    janitor.duties.directories = []
    janitor.update()


def _check_space(plan: Plan, top: Path) -> None:
    if not is_in_tidefs(top):
        return
    workers = len(plan.workloads) * plan.mounts
    needed_bytes = workers * WORKER_BYTES + sum(HOLE_BYTES.get(name, 0) for name in plan.workloads)
    remedy = "raise the quota or free space, or choose fewer workloads or mounts"
    spare = spare_space(top, needed_bytes)
    if lack := spare.lack("the test", needed_bytes, workers * WORKER_INODES, remedy):
        raise Failure(Exit.MISSING_PREREQUISITE, f"{plan.source or top} has {lack}")


def _check_same_directory(probes: list[str]) -> None:
    """Create the first probe, which must make the creation of the others fail. Unlike a lookup,
    mkdir(2) cannot succeed from an outdated cache, so there is no delay to wait for."""
    first, *others = probes
    os.mkdir(first)
    for other in others:
        with suppress(FileExistsError):
            os.mkdir(other)
            raise Failure(
                Exit.USAGE,
                f"--path: {os.path.dirname(other)} does not show the same directory as"
                f" {os.path.dirname(first)}; give several mounts of one directory",
            )
    os.rmdir(first)
    purge_below(Path(first))
