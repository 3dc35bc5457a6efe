"""Set-up of a server process: the lock of its directory, signals, readiness, descriptors,
memory."""

import contextlib
import ctypes
import fcntl
import gc
import json
import logging
import mmap
import os
import resource
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from .. import local_paths
from ..errors import Code, TideError
from ..flight_recorder import DIRECTORY_VARIABLE, RING_BYTES, RING_SUFFIX, recorder
from ..imports import on_demand
from ..internal_errors import count_internal_errors
from ..log import set_up
from ..ports import ballast
from ..ports.clock import Clock
from ..ports.replace_file import replace_file_blocking
from ..releases import THIS_RELEASE
from ..rpc.handshake import PROTOCOL_VERSION
from .identity import LOCK
from .local_mounts import sync_mounts

if TYPE_CHECKING:
    from . import log_rotation
else:
    log_rotation = on_demand(".log_rotation", __package__)

log = logging.getLogger(__name__)

REFILL_BALLAST_S = 60
_data_directories: set[str] = set()
"""The directories that this process has locked."""

# mallopt(3)
M_TRIM_THRESHOLD = -1
M_MMAP_THRESHOLD = -3
MMAP_THRESHOLD_BYTES = 16 << 20
TRIM_THRESHOLD_BYTES = 128 << 20

COLLECT_AFTER = (50_000, 20, 100)
"""The thresholds for gc.set_threshold. With the defaults (700, 10, 10) the collector repeatedly
scanned a cache of many small long-lived objects; that took a quarter of the client's CPU when it
created files."""


def set_up_diagnostics(log_level: str = "info") -> None:
    """Set up the log of a server or a mount, and count its internal errors."""
    set_up(log_level)
    count_internal_errors()
    log_rotation.rotate_log_file()


def start_flight_recorder(clock: Clock) -> None:
    """Start the flight recorder, if the environment names a directory for it."""
    if directory := os.environ.get(DIRECTORY_VARIABLE):
        path = os.path.join(directory, f"{os.getpid()}{RING_SUFFIX}")
        try:
            with open(os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600), "rb") as file:
                os.posix_fallocate(file.fileno(), 0, RING_BYTES)  # a full disk would cause SIGBUS
                recorder.start(mmap.mmap(file.fileno(), RING_BYTES), clock.monotonic_ns)
        except OSError as error:
            log.warning("the flight recorder is off: cannot create %s (%s)", path, error.strerror)


@contextmanager
def locked(directory: str, role: str) -> Iterator[int]:
    """Lock the data directory, creating it if missing, and yield the descriptor of the lock file.
    Raises BUSY if another process holds the lock."""
    path = os.path.join(directory, LOCK)
    try:
        os.makedirs(directory, mode=0o700, exist_ok=True)
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as error:
        if not isinstance(error, PermissionError) and local_paths.exists(path, if_unknown=False):
            raise TideError(
                Code.FOREIGN_FOLDER,
                f"{path} cannot be opened ({error.strerror}): repair its disk, or remove the file",
            ) from None
        raise TideError(
            Code.FOREIGN_FOLDER,
            f"{directory} cannot be used ({error.strerror}): use another directory",
        ) from None
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            raise TideError(
                Code.BUSY, f"{directory} is in use by another {role}: stop that one first"
            ) from None
        ballast.shrink_if_full(directory)
        _data_directories.add(directory)
        try:
            yield descriptor
        finally:
            _data_directories.discard(directory)
    finally:
        os.close(descriptor)


async def refill_ballast(stopping: trio.Event) -> None:
    """Keep the ballast of each data directory complete, until the server stops."""

    async def repeat() -> None:
        while True:
            for directory in sorted(_data_directories):
                await trio.to_thread.run_sync(ballast.refill, directory, abandon_on_cancel=True)
            await trio.sleep(REFILL_BALLAST_S)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(repeat)
        await stopping.wait()
        nursery.cancel_scope.cancel()


async def stop_at_signal(
    cluster: str,
    stopping: trio.Event,
    stop: Callable[[], None],
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Call ``stop`` after the first SIGTERM, SIGINT or SIGHUP, once the mounts of this machine have
    sent their buffered changes: a shutdown or a logout signals them and the servers together.
    Returns when ``stopping`` is set, also without a signal.

    A second signal ends the process immediately, except for SIGHUP, which systemd sends after
    SIGTERM at the end of a login.
    """
    signalled = trio.Event()
    token = trio.lowlevel.current_trio_token()

    def begin(number: int) -> None:
        if not signalled.is_set():
            log.info("ending: %s", signal.Signals(number).name)
            signalled.set()

    def on_signal(number: int, _: object) -> None:
        for signal_number in orders if number != signal.SIGHUP else ():
            signal.signal(signal_number, signal.SIG_DFL)
        with suppress(trio.RunFinishedError):
            token.run_sync_soon(begin, number)

    orders = signal.SIGTERM, signal.SIGINT
    is_nohup = signal.getsignal(signal.SIGHUP) == signal.SIG_IGN
    for number in orders if is_nohup else (*orders, signal.SIGHUP):
        signal.signal(number, on_signal)

    async def obey() -> None:
        await signalled.wait()
        for pid in await sync_mounts(cluster):
            log.warning("the mount in process %d may still have buffered changes", pid)
        stop()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(obey)
        task_status.started()
        await stopping.wait()
        nursery.cancel_scope.cancel()


def write_ready_file(path: str, addresses: list[str]) -> None:
    """Signal readiness to the parent process by writing the configured ``ready_file``."""
    if path:
        facts = {
            "pid": os.getpid(),
            "addresses": addresses,
            "release": THIS_RELEASE,
            "protocol_version": PROTOCOL_VERSION,
        }
        line = json.dumps(facts) + "\n"
        replace_file_blocking(Path(path), line.encode(), mode=0o666, durable=False)


def file_limit() -> int:
    """How many descriptors this process may have. Linux allows no infinite limit (``do_prlimit`` in
    kernel/sys.c)."""
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def raise_file_limit() -> None:
    """Raise the limit of open files to the maximum. Each connection and each open file needs a
    descriptor, and the usual soft limit of 1,024 is low for the sake of programs that call
    select(2)."""
    _soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def tune_memory() -> None:
    """Make the C library retain freed memory, and collect garbage less often.

    Each payload arrives in a new buffer of up to 4 MiB. Mapping, faulting in and unmapping that
    memory costs more than copying the payload.
    """
    gc.set_threshold(*COLLECT_AFTER)
    with contextlib.suppress(AttributeError, OSError):  # another C library
        libc = ctypes.CDLL(None)
        libc.mallopt(M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES)
        libc.mallopt(M_TRIM_THRESHOLD, TRIM_THRESHOLD_BYTES)
