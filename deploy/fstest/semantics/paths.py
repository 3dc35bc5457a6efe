"""Uses directories that the user has mounted, on any file system, in place of temporary mounts."""

import shutil
import threading
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path

import trio

from ....fs.ports.randomness import RealRandomness
from ...local_cluster.cluster_directory import Echo
from ...terminal.exits import Exit, Failure
from .calls import KernelCalls
from .lanes import Lane, result_of
from .machines import Machine
from .model import NOT_EXERCISED, UNSUPPORTED, Litmus
from .mounts import DIRECTORY_PREFIX, LitmusSite
from .plan import ModePlan
from .run import FOUND_MAX_S, becomes_visible
from .steps import NAMES, ServerRead

PATH = "path"
"""In place of the mode, which is unknown."""
ANSWER_MAX_S = 60


def obstacle(test: Litmus, paths: int) -> str:
    """Why a test cannot run on that many paths; empty if it can. The last step of a built-in test
    may use the path of another mount: all files are closed by then."""
    if test.has_faults:
        return f"{UNSUPPORTED}: a fault needs a TideFS cluster"
    if any(isinstance(part, ServerRead) for part in test.program):
        return f"{UNSUPPORTED}: the server's copy needs a TideFS cluster"
    if any(step.who >= paths for step in test.steps[:-1]) or (test.is_own and test.mounts > paths):
        return f"{NOT_EXERCISED}: needs {test.mounts} paths"
    return ""


@asynccontextmanager
async def entered(paths: Sequence[Path], plan: ModePlan, echo: Echo) -> AsyncIterator[LitmusSite]:
    """Yield the paths with a new directory, which is removed afterwards. Raises Failure unless they
    are views of one writable directory."""
    name = DIRECTORY_PREFIX + RealRandomness().bytes(4).hex()
    shares = [share.directory for share in plan.shares]
    used: list[Path] = []
    try:
        for path in paths:
            used.append(path)
            work = _create if len(used) == 1 else _find
            if reason := await _attempt(partial(work, path / name, shares)):
                raise Failure(
                    Exit.MISSING_PREREQUISITE,
                    f"--path {path}: {reason}; give the same writable directory on each mount",
                )
        points = [*paths, *[paths[-1]] * (len(NAMES) - len(paths))]
        yield LitmusSite(
            {PATH: [Machine(KernelCalls(point)) for point in points]}, name, is_foreign=True
        )
    finally:
        with trio.CancelScope(shield=True):
            await _remove_all([path / name for path in used], echo)


async def _attempt(work: Callable[[], None]) -> str:
    """Return why the work has failed; empty after success."""
    with closing(Lane("files")) as lane, trio.move_on_after(ANSWER_MAX_S):
        try:
            await result_of(lane.start(work))
        except OSError as error:
            return error.strerror or str(error)
        return ""
    return f"no answer within {ANSWER_MAX_S} s"


def _create(top: Path, shares: Sequence[str]) -> None:
    top.mkdir(mode=0o700)
    for share in shares:
        (top / share).mkdir()


def _find(top: Path, shares: Sequence[str]) -> None:
    with suppress(FileExistsError):  # see Runner._until_found
        top.mkdir(mode=0o700)
    if not becomes_visible(KernelCalls(top), shares[-1], threading.Event()):
        raise OSError(f"a new directory of the first path is still missing after {FOUND_MAX_S} s")


async def _remove_all(tops: Sequence[Path], echo: Echo) -> None:
    """A mount's cached listings may lack the names that others have made, so each takes a turn."""
    for top in tops:
        if await _attempt(partial(shutil.rmtree, top, ignore_errors=True)):
            break
    if reason := await _attempt(partial(_remove, tops[0])):
        echo(f"files of the tests may remain ({reason}): remove {tops[0]} yourself")


def _remove(top: Path) -> None:
    with suppress(FileNotFoundError, NotADirectoryError):
        shutil.rmtree(top)
