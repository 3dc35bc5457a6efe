"""Checks a case, and each of its interruptions."""

from .cases import LATE_REMOTE, LOST_REPLY, is_interrupted
from .oracle import judge
from .world import NotBufferedError, run


async def check_once(case):
    """Return the number of requests at which the run could have been interrupted."""
    try:
        outcome = await run(case)
        judge(case, outcome)
    except NotBufferedError:
        raise
    except BaseException as error:
        error.add_note(repr(case))
        raise
    return outcome.requests


async def check(case):
    """Return the number of runs: 0 if the mount does not buffer all local calls."""
    try:
        await check_once(case)
    except NotBufferedError:
        return 0
    runs = 1
    kinds = [(LOST_REPLY, 0), *[(LATE_REMOTE, 1)] * bool(case.remote)]
    for interruption, first in kinds if is_interrupted(case) else ():
        at = first
        while await check_once(case._replace(interruption=interruption, at=at)) > at or not at:
            at += 1
        runs += at - first + 1
    return runs
