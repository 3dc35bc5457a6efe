"""Replaces guards with leases, for a subtree that has too many inodes for one transaction.

The session leases the inodes, and compares them with the plan. No other client can change one
without a recall, and the leader refuses the transaction if the session has lost a lease by then
(``Confirm.watches``). Recalls are answered at once, so nobody waits for the transaction.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from ....fs.errors import Code, TideError
from ....fs.limits import LEASE_BATCH_MAX
from ....fs.messages.leases import Confirm
from ....fs.messages.modlog import Guard
from ...servers.interface import MetaServers
from ..planner.plan import Plan
from .upload import RefusedError


@asynccontextmanager
async def watching(meta: MetaServers, plan: Plan) -> AsyncIterator[None]:
    """Enclose the sending of a plan. RefusedError, for a step that relies on ``Plan.watched``:
    another client may have changed one of these inodes."""
    step = next((step for step in plan.steps if step.change in plan.watched), None)
    try:
        if step is not None:
            await _lease(meta, [guard for guards in plan.watched.values() for guard in guards])
        yield
    except TideError as error:
        if step is None or isinstance(error, RefusedError) or error.code is not Code.STALE_VERSION:
            raise
        raise RefusedError(step, error.code, error.detail) from error


async def _lease(meta: MetaServers, guards: list[Guard]) -> None:
    for start in range(0, len(guards), LEASE_BATCH_MAX):
        batch = guards[start : start + LEASE_BATCH_MAX]
        reply = await meta.call(Confirm([guard.inode for guard in batch], watches=not start))
        leased = {now.inode: now for now in reply.attributes if reply.leased}
        for guard in batch:
            if guard.inode not in leased or not guard.admits(leased[guard.inode]):
                raise TideError(Code.STALE_VERSION, f"inode {guard.inode} is changed by others")
