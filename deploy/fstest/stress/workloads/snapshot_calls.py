"""Creates and removes snapshots through the mount of a worker."""

import errno
import os
from pathlib import Path
from typing import Any

from .....fs import local_paths
from .....fs.errors import TideError
from .....fs.messages.base import Request
from ....admin.snapshots import mounted as snapshots
from ....admin.snapshots import relay as snapshot_relay
from ....terminal.exits import Failure
from ...testbed.time_source import now_s
from ..checkers import excused
from ..checkers.delivery import faults_near
from ..model import WorkloadStep
from ..worker import InterruptedByFaultError, Worker


def relay(worker: Worker, directory: Path, what: str, request: Request[Any]) -> WorkloadStep:
    """Send a request for a directory of the workload through the mount. It can fail while servers
    are unavailable. Raises TideError if they refuse it while no fault is active."""
    try:
        with worker.operation(what) as step:
            try:
                snapshot_relay.change(worker.directory / directory, request)
            except Failure as failure:
                cause = failure.__context__
                code = cause.errno if isinstance(cause, OSError) else errno.EIO
                raise OSError(code, str(failure)) from None
    except TideError as error:
        step.result = str(error)
        if faults_near(worker.log.faults(), step.began_s, now_s()):
            worker.ledger.use(excused.FAILED_PROGRAM, step.scope(directory))
            raise InterruptedByFaultError(step, restarted=False) from None
        raise
    return step


def remove_snapshots(directory: Path) -> None:
    """Remove all snapshots of a directory, if it exists. A machine with limited access can find the
    directory only through a mount."""
    if local_paths.is_directory(directory):
        subject = snapshots.directory_at(directory)
        names = [os.fsdecode(snapshot.name) for snapshot in snapshots.listed(subject).snapshots]
        snapshots.remove(subject, names, yes=True)
