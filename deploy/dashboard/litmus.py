"""Runs ``tidefs semantics`` on a temporary cluster, so that the user's cluster is never touched."""

import json
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import trio

from ..exits import Exit, Failure
from ..local_cluster.cluster import Cluster, make_directory, open_or_create
from ..local_cluster.cluster_file import EMBEDDED
from ..local_cluster.processes import command_line

PREFIX = "tidefs-dashboard-"
CLEANUP_MAX_S = 90


async def run_litmus(
    test: str, modes: Sequence[str], on_progress: Callable[[str], None]
) -> list[dict[str, Any]]:
    """Return the results as ``--json`` prints them. A cancellation waits until the mounts, the
    servers and the directory are gone."""
    top, cluster = Path(tempfile.mkdtemp(prefix=PREFIX)), None
    try:
        cluster = await trio.to_thread.run_sync(_create, top)
        options = ["--only", test, "--modes", ",".join(modes), "--json"]
        command = command_line("semantics", str(cluster.directory))
        return await _run([*command, *options], top / "results.json", on_progress)
    finally:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(_remove, top, cluster)


def _create(top: Path) -> Cluster:
    """Create the cluster. The command starts its servers, and stops them."""
    return open_or_create(make_directory(top / "cluster"), EMBEDDED)[0]


def _remove(top: Path, cluster: Cluster | None) -> None:
    if cluster is not None and cluster.running():  # the command was killed
        cluster.stop(lambda message: None)
    shutil.rmtree(top)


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
