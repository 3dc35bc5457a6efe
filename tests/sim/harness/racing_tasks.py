"""Tasks whose order shows the schedule of a run."""

import trio
from tidefs.tests.sim.harness.trace import Trace


async def busy() -> str:
    """Run tasks that race for a lock, an event and deadlines; return the digest of the trace."""
    trace = Trace()
    lock = trio.Lock()
    event = trio.Event()

    async def racer(name: str) -> None:
        await event.wait()
        for lap in range(5):
            async with lock:
                trace.note("op", f"{name} {lap}")
            await trio.sleep(0.001 * (lap % 2))
        with trio.move_on_after(1):
            await trio.sleep(2)
        trace.note("op", f"{name} done")

    async with trio.open_nursery() as nursery:
        for name in ("ann", "bob", "cyd", "dan"):
            nursery.start_soon(racer, name)
        await trio.sleep(10)
        event.set()
    return trace.digest()
