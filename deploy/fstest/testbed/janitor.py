"""The command's end of the janitor, the process that cleans up (see ``janitor_process.py``)."""

import json
import os
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path

import msgspec
import trio

from ....fs.ports.randomness import RealRandomness
from ...terminal.exits import Exit, Failure
from .layout import ScratchLayout

MARKER_PREFIX = "TIDEFS_STRESS_"


class Removal(msgspec.Struct):
    """A program that removes ``directory`` from an existing file system. It reads the line
    ``order``, and gets the mount points whose clients still run as further arguments."""

    directory: str
    line: list[str]
    order: str


class Duties(msgspec.Struct):
    """What the janitor must do. Each line of its input replaces the previous one.

    ``name`` begins the name of the scratch directory. ``marker``: the environment variable of the
    test's processes. ``session``: the process session of the command. ``logs``: where to copy the
    logs. ``cluster``: the directory of an existing cluster. ``disturbed``: its servers that a fault
    has paused or killed. ``directories``: empty directories to remove. ``began_s``: the origin of
    the times in the report. ``repair``: the user's command for a fault that is still active.
    """

    name: str
    marker: str
    session: int
    logs: str
    cluster: str
    began_s: float
    disturbed: list[str] = []
    directories: list[str] = []
    removal: Removal | None = None
    repair: str = ""


class Greeting(msgspec.Struct):
    """The janitor's first line: the scratch directory, or why the test cannot begin."""

    scratch: str = ""
    exit_code: int = Exit.FAILURE
    failure: str = ""


class Janitor:
    """A running janitor."""

    def __init__(self, pipe: int, duties: Duties, layout: ScratchLayout) -> None:
        self.layout = layout
        self.duties = duties
        self._pipe = pipe

    def update(self) -> None:
        """Tell the janitor that ``duties`` has changed."""
        _send(self._pipe, self.duties)


def as_line(message: Duties | Greeting) -> str:
    """Encode a message. Unlike msgspec, ``json`` accepts paths that are not UTF-8."""
    return json.dumps(msgspec.to_builtins(message))


def _send(pipe: int, duties: Duties) -> None:
    with suppress(BrokenPipeError), open(pipe, "wb", closefd=False) as stream:
        stream.write(as_line(duties).encode() + b"\n")


@asynccontextmanager
async def employed(
    name: str, cluster: Path | None, say: Callable[[str], None], logs: str = "", began_s: float = 0
) -> AsyncIterator[Janitor]:
    """Start a janitor, and wait for its clean-up at the end of the block.

    The janitor keeps the existing cluster in the directory ``cluster`` running. It kills all
    processes that this process starts within the block.
    """
    marker = MARKER_PREFIX + RealRandomness().bytes(8).hex().upper()
    duties = Duties(name, marker, os.getsid(0), logs, str(cluster or ""), began_s)
    reader, writer = os.pipe()
    with trio.CancelScope(shield=True):
        process = await trio.lowlevel.open_process(
            [sys.executable, "-P", "-m", f"{__package__}.janitor_process"],
            stdin=reader,
            stdout=subprocess.PIPE,
            start_new_session=True,
        )
    os.close(reader)
    assert process.stdout is not None
    output = bytearray()
    try:
        _send(writer, duties)
        while b"\n" not in output and (data := await process.stdout.receive_some()):
            output += data
        greeting = _greeting(output)
        if not greeting.scratch:
            raise Failure(Exit(greeting.exit_code), greeting.failure)
        layout = ScratchLayout(Path(greeting.scratch))
        homes = dict.fromkeys(("XDG_CACHE_HOME", "XDG_STATE_HOME"), str(layout.cache_home))
        with environment({marker: "1", **homes}):
            yield Janitor(writer, duties, layout)
    finally:
        os.close(writer)
        with trio.CancelScope(shield=True):
            async with process.stdout:
                async for data in process.stdout:
                    output += data
            await process.wait()
        for line in output.decode(errors="replace").splitlines()[1:]:
            say(line)


@contextmanager
def environment(variables: dict[str, str]) -> Iterator[None]:
    """Set variables for the processes that start within the block."""
    before = {name: os.environ[name] for name in variables if name in os.environ}
    os.environ.update(variables)
    try:
        yield
    finally:
        for name in variables:
            del os.environ[name]
        os.environ.update(before)


def _greeting(output: bytearray) -> Greeting:
    if b"\n" not in output:
        return Greeting(failure="the clean-up process of the test has failed to start")
    return Greeting(**json.loads(output.partition(b"\n")[0]))
