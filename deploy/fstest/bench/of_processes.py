"""The case with several processes at once."""

import os
import pickle
import select
import signal
from contextlib import ExitStack
from typing import BinaryIO

from ....fs.limits import KIB
from ...terminal.interruption import interruption
from .contents import expect, piece, read_whole, write_new
from .programs import POLL_S, ProgramError
from .trial import Trial


def several_at_once(trial: Trial) -> None:
    """Parallel processes, each in its own directory: write a 16 KiB file, read it, unlink it."""
    sizes = trial.sizes
    with trial.row("mixed") as timer, ExitStack() as children:
        pipes = [_start(trial, worker, children) for worker in range(sizes.workers)]
        timer.batch_sizes = list(map(_result, pipes))  # one batch for each worker
        timer.done = sum(timer.batch_sizes)
        timer.is_cut = timer.done < sizes.workers * sizes.cycles


def _start(trial: Trial, worker: int, children: ExitStack) -> BinaryIO:
    """Fork a worker, and return the pipe for its number of cycles or its error."""
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            os.write(writer, pickle.dumps(_cycles(trial, worker)))
        except Exception as error:
            os.write(writer, pickle.dumps(error))
        finally:
            os._exit(0)
    os.close(writer)
    children.callback(os.waitpid, child, 0)
    children.callback(os.kill, child, signal.SIGKILL)
    return children.enter_context(open(reader, "rb"))


def _result(pipe: BinaryIO) -> int:
    while not select.select([pipe], [], [], POLL_S)[0]:
        interruption.check()
    if not (message := pipe.read()):
        raise ProgramError("a worker process was killed")
    result: int | Exception = pickle.loads(message)
    if isinstance(result, Exception):
        raise result
    return result


def _cycles(trial: Trial, worker: int) -> int:
    plan = trial.plans.get("mixed")
    timer = trial.planned_timer(None if plan is None else [plan[worker]])
    directory = trial.directory / f"worker{worker}"
    directory.mkdir()
    for number in timer.each(range(trial.sizes.cycles)):
        path = directory / f"cycle{number}"
        content = piece(number * 31 + worker, 16 * KIB)
        write_new(path, content)
        expect(read_whole(path), content, path)
        path.unlink()
    return timer.done
