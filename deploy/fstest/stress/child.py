"""The command's end of its connection to a worker process."""

import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress

import msgspec
import trio

from ..testbed.time_source import now_s
from .channel import Checked, Done, Message, WorkerProgress
from .checkers.excuses import ExcuseUsage
from .model import Check, Setting, Verdict, WorkloadStep
from .workload_process import COMPLETES

STDERR_END_BYTES = 2_000
EXIT_MAX_S = 5


class Child:
    """A running worker process. ``checks``: its results, once ``concluded`` is set."""

    def __init__(
        self,
        subject: str,
        process: trio.Process,
        on_progress: Callable[[str, WorkerProgress], None],
    ) -> None:
        self.subject = subject
        self.checks: list[Check] = []
        self.pending: list[WorkloadStep] = []
        self.omitted: dict[str, str] = {}
        self.needs_time = False
        self.faults_max: int | None = None
        self.excuses: tuple[ExcuseUsage, ...] = ()
        """The excuses so far, until ``checks`` has them."""
        self.concluded = trio.Event()
        self.advanced_s = now_s()
        """When an operation last returned."""
        self._process = process
        self._on_progress = on_progress
        self._done = trio.Event()
        self._stderr = b""

    async def send(self, line: bytes) -> None:
        """Send a line. A process that has ended ignores it."""
        assert self._process.stdin is not None
        if not self.concluded.is_set():
            self._done = trio.Event()
            self.advanced_s = now_s()
            with suppress(trio.BrokenResourceError):
                await self._process.stdin.send_all(line + b"\n")

    @property
    def is_done(self) -> bool:
        """Whether the process has obeyed the last line, or has ended."""
        return self._done.is_set() or self.concluded.is_set()

    def abandon(self, check: Check) -> None:
        """Kill the process, and record ``check`` as its result."""
        self._process.kill()
        self._conclude([check])

    async def listen(self) -> None:
        """Receive messages until the process ends."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._collect_stderr)
            assert self._process.stdout is not None
            partial = b""
            async for data in self._process.stdout:
                *lines, partial = (partial + data).split(b"\n")
                for line in lines:
                    self._handle(msgspec.json.decode(line, type=Message))
        code = await self._process.wait()
        detail = f"the process ended with status {code}\n{self._stderr.decode(errors='replace')}"
        self._conclude([Check(self.subject, COMPLETES, Verdict.UNKNOWN, 0, detail.strip())])

    async def _collect_stderr(self) -> None:
        assert self._process.stderr is not None
        async for data in self._process.stderr:
            self._stderr = (self._stderr + data)[-STDERR_END_BYTES:]

    def _handle(self, message: Message) -> None:
        match message:
            case Done():
                self.omitted |= message.omitted
                self._done.set()
            case WorkerProgress():
                self.pending = message.pending
                self.needs_time = message.needs_time
                self.faults_max = message.faults_max
                self.excuses = () if self.concluded.is_set() else message.excuses
                if message.latencies.buckets:
                    self.advanced_s = message.at_s
                    self._on_progress(self.subject, message)
            case Checked():
                self.excuses = ()
                self._conclude(message.checks)

    def _conclude(self, checks: list[Check]) -> None:
        if not self.concluded.is_set():
            self.checks = checks
            self.concluded.set()


def command(module: str, subject: str) -> list[str]:
    """The command line of a worker process."""
    return [sys.executable, "-P", "-m", f"{__package__}.{module}", subject]


@asynccontextmanager
async def started(
    subject: str,
    module: str,
    setting: Setting,
    on_progress: Callable[[str, WorkerProgress], None] = lambda subject, progress: None,
) -> AsyncIterator[Child]:
    """Run a module of this package with the argument ``subject``. The process is killed at the end
    of the block. It has its own session, so that only the command receives Ctrl-C."""
    with trio.CancelScope(shield=True):
        process = await trio.lowlevel.open_process(
            command(module, subject),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            cwd=setting.scratch,
            start_new_session=True,
        )
    try:
        async with trio.open_nursery() as nursery:
            child = Child(subject, process, on_progress)
            nursery.start_soon(child.listen)
            await child.send(msgspec.json.encode(setting))
            yield child
            nursery.cancel_scope.cancel()
    finally:
        process.kill()
        with trio.move_on_after(EXIT_MAX_S) as scope:  # a blocked mount delays the exit
            scope.shield = True
            for stream in (process.stdin, process.stdout, process.stderr):
                assert stream is not None
                await stream.aclose()
            await process.wait()
