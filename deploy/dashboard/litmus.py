"""Runs ``tidefs semantics`` on a temporary cluster, so that the user's cluster is never touched."""

import json
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import trio

from ..local_cluster.processes import command_line
from ..terminal.exits import Exit, Failure

PREFIX = "tidefs-dashboard-"
CLEANUP_MAX_S = 90


async def run_litmus(
    options: Sequence[str], on_progress: Callable[[str], None]
) -> list[dict[str, Any]]:
    """Return the results as ``--json`` prints them. A cancellation waits until the mounts, the
    servers and the directory are gone."""
    with tempfile.TemporaryDirectory(prefix=PREFIX) as top:
        command = command_line("semantics", *options, "--json", "--verbose")
        return await _run(command, Path(top, "results.json"), on_progress)


async def _run(
    command: list[str], output: Path, on_progress: Callable[[str], None]
) -> list[dict[str, Any]]:
    # In its own session, the command gets only one signal at Ctrl-C: a second skips its cleanup.
    start = partial(trio.lowlevel.open_process, stdin=subprocess.DEVNULL, start_new_session=True)
    with output.open("wb") as file:
        process = await start(command, stdout=file, stderr=subprocess.PIPE)
    assert process.stderr is not None
    last = unfinished = b""
    try:
        async for part in process.stderr:
            *lines, unfinished = (unfinished + part).split(b"\n")
            if lines:
                last = lines[-1]
                on_progress(last.decode(errors="replace"))
        await process.wait()
    finally:
        await _end(process)
    if process.returncode == Exit.INTERRUPTED:  # its results are incomplete
        raise Failure(Exit.FAILURE, "a signal has interrupted the test: run it again")
    try:
        results: list[dict[str, Any]] = json.loads(await trio.Path(output).read_bytes())["results"]
    except json.JSONDecodeError:
        reason = last.decode(errors="replace").removeprefix("tidefs: ")
        message = f"the test has failed with exit code {process.returncode}: {reason}"
        raise Failure(Exit.FAILURE, message) from None
    return results


async def _end(process: trio.Process) -> None:
    assert process.stderr is not None
    with trio.CancelScope(shield=True):
        process.terminate()
        with trio.move_on_after(CLEANUP_MAX_S):
            await process.wait()
        process.kill()
        await process.wait()
        await process.stderr.aclose()
