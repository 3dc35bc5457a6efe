"""Waits for a condition in virtual time."""

import trio

POLL_S = 0.01


async def until(condition):
    while not condition():  # noqa: ASYNC110 - no event announces it
        await trio.sleep(POLL_S)
