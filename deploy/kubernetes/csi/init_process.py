"""The first process of a mount service, which does as little as possible.

A container ends with its first process, and takes all clients with it. This process therefore runs
the service in a child, the *worker*, and restarts the worker after a crash. It also adopts and
reaps the clients, so the clients of a service are the children of this process.
"""

import logging
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import suppress

import psutil

from ....fs import linux
from ....fs.errors import TideError
from ...terminal.exits import Exit, Failure, failure_of

log = logging.getLogger(__name__)

STOP_SIGNALS = {signal.SIGTERM, signal.SIGINT}
RESTART_PAUSE_S = 1.0


def supervise(work: Callable[[], None], on_stop: Callable[[], None]) -> int:
    """Run ``work`` in a worker until it returns, and then wait for all children. Returns the exit
    code. A stop signal calls ``on_stop``. This process must have no threads."""
    signals = {*STOP_SIGNALS, signal.SIGCHLD}
    signal.pthread_sigmask(signal.SIG_BLOCK, signals)
    linux.become_subreaper()
    worker: int | None = _fork(work)
    while worker is not None or children(os.getpid()):
        if signal.sigwait(signals) in STOP_SIGNALS:
            on_stop()
        code = dict(_reaped()).get(worker or 0)
        if code == 0:
            worker = None
        elif code is not None:
            if code > 0 and not children(os.getpid()):
                return code  # the worker has explained its failure, and no mount is at stake
            log.error("the worker has ended with %d: restarting it", code)
            if signal.sigtimedwait(STOP_SIGNALS, RESTART_PAUSE_S) is not None:
                on_stop()
            worker = _fork(work)
    return Exit.OK


def children(parent: int) -> list[int]:
    """The child processes of a running process."""
    return [child.pid for child in psutil.Process(parent).children()]


def _reaped() -> Iterator[tuple[int, int]]:
    """The process id and exit code of each child that has ended."""
    with suppress(ChildProcessError):
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            yield ended[0], os.waitstatus_to_exitcode(ended[1])


def _fork(work: Callable[[], None]) -> int:
    if pid := os.fork():
        return pid
    code: int = Exit.FAILURE
    try:
        # A terminal sends Ctrl-C to both processes. Unlike SIG_IGN, a handler is not inherited.
        for number in STOP_SIGNALS:
            signal.signal(number, lambda *_: None)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        work()
        code = Exit.OK
    except (Failure, TideError) as error:
        failure = failure_of(error)
        failure.show()
        code = failure.exit_code
    except Exception:
        log.exception("the worker has failed")
    finally:
        os._exit(code)
