"""Creates the testbed of a plan, and removes it."""

from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager

import trio

from ...admin.leader.target import Target
from ..stress.model import Plan
from .base import Testbed
from .cluster_bed import ClusterBed
from .given_paths import GivenPaths
from .janitor import employed


@asynccontextmanager
async def open_testbed(
    plan: Plan, say: Callable[[str], None], began_s: float = 0.0
) -> AsyncIterator[Testbed]:
    """Yield the testbed. Nothing of it remains after the block, however the block ends.

    ``began_s``: see ``Duties``. Failure or TideError if the testbed cannot be set up.
    """
    target = await trio.to_thread.run_sync(Target, plan.source) if plan.source else None
    directory = target.cluster.directory if target and target.cluster else None
    with ExitStack() as after_clean_up:
        async with employed(directory, plan.logs, say, began_s) as janitor:
            if plan.paths:
                paths = GivenPaths(plan, janitor)
                await paths.start()
                yield paths
            else:
                cluster = ClusterBed(plan, janitor, target)
                after_clean_up.callback(cluster.close)
                await cluster.start(say)
                yield cluster
