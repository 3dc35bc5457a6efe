"""Runs a function once for several callers. A caller that is cancelled does not stop it."""

from collections.abc import Awaitable, Callable

import trio

from ...fs.errors import Code, TideError
from ...fs.rpc.wakeups import WakeupEvent
from ..servers.future import Future

end_if_stopped = trio.lowlevel.checkpoint_if_cancelled
"""A run awaits this before it uses state that the caller of ``stop`` resets. A task that was
already scheduled when it was cancelled continues up to its next checkpoint."""


class _Runner:
    """The task that executes successive runs: starting a task for each run costs twice as much as
    waking one. ``do``: the function of the current run."""

    def __init__(self) -> None:
        self.do: Callable[[], Awaitable[None]] | None = None
        self.waiting: list[Future[None]] = []
        self.bell = WakeupEvent()
        self.scope = trio.CancelScope()
        self.over = trio.Event()
        """Set when the task has ended."""

    def end_run(self, error: TideError | None) -> None:
        """Wake the waiters, which may start the next run."""
        waiting = self.waiting
        self.waiting = []
        self.do = None
        for future in waiting:
            future.resolve(error)


class SingleFlight:
    """At most one run at a time. ``last_error``: of the last run, if it failed."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.last_error: TideError | None = None
        self._nursery = nursery
        self._runner: _Runner | None = None

    def start(self, do: Callable[[], Awaitable[None]]) -> Future[None]:
        """Join the current run, or start one that calls ``do``. The future reports its end or
        error."""
        runner = self._runner
        if runner is None:
            runner = self._runner = _Runner()
            self._nursery.start_soon(self._run, runner)
        elif runner.do is None:
            runner.bell.trigger()
        runner.do = runner.do or do
        future: Future[None] = Future()
        runner.waiting.append(future)
        return future

    def stop(self) -> Callable[[], Awaitable[None]]:
        """Cancel the current run, which its waiters see as success. The returned function waits
        until the run has really ended."""
        runner = self._runner
        self._runner = None
        self.last_error = None
        if runner is None:
            return trio.lowlevel.checkpoint
        runner.scope.cancel()
        runner.end_run(None)
        return runner.over.wait

    async def _run(self, runner: _Runner) -> None:
        try:
            with runner.scope:
                while runner.do is not None:
                    await self._run_once(runner, runner.do)
                    await runner.bell.wait()
        finally:
            runner.over.set()
            if self._runner is runner:  # the mount ends
                self._runner = None
                runner.end_run(TideError(Code.DEVICE_ERROR, "the file system is being unmounted"))

    async def _run_once(self, runner: _Runner, do: Callable[[], Awaitable[None]]) -> None:
        error: TideError | None = None
        try:
            await do()
        except TideError as failure:
            error = failure
        if self._runner is runner:
            self.last_error = error
            runner.end_run(error)
