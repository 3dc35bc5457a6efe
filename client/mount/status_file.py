"""The status file of each mount: which process serves it, and how much is left to write back.

The files are in /run/tidefs for root, else in $XDG_RUNTIME_DIR/tidefs or in a private directory
under the temporary directory. Root of a user namespace that does not own /run counts as the user
outside that namespace.

``tidefs umount`` opens the file first and reads it until the process
has exited. The process only unlinks the file on exit, so the open file still has the outcome.

Other releases read the file too, to stop or to describe a mount: a field never changes its meaning.

Files are named after the mount's device number. The kernel reuses that number immediately, while
the previous process is still shutting down, so two mounts may briefly use the same names.
"""

import contextlib
import fcntl
import logging
import os
import stat
import tempfile
import zlib
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from urllib.parse import quote

import msgspec

from ...fs import linux, local_paths
from ...fs.covered_directory import descriptor_of
from ...fs.errors import Code, TideError
from ...fs.messages.health import InternalErrors
from ...fs.messages.meta import Position
from ...fs.process.proc_stat import stat_fields
from ...fs.process.quantities import format_size
from ...fs.releases import THIS_RELEASE
from ...fs.rpc.handshake import PROTOCOL_VERSION
from ..fuse.mountinfo import Mount

log = logging.getLogger(__name__)

STATUS_MAX_BYTES = 4096
"""The status is padded with spaces and written in one call, so readers see it atomically."""

OPTIONS_MAX_BYTES = 1_000
LOSS_MAX_BYTES = 400
JOURNAL_TROUBLE_MAX_BYTES = 500

SOCKET = ".sock"
TAKEOVER_SOCKET = ".next"
DISPLACED = ".killed"
"""The suffix of the status file of a killed mount whose device number another mount has taken."""


class Sessions(msgspec.Struct, frozen=True, array_like=True):
    """The sessions of a process. They were opened before ``position``."""

    cluster: str
    history: int | None
    position: Position
    ids: list[int]


class Status(msgspec.Struct, frozen=True):
    """The status of one mount. ``began``: the start time of its process, in clock ticks since
    boot."""

    pid: int
    began: int
    point: str
    driver: str
    unwritten_bytes: int = 0
    waits_for: str = ""
    ending: bool = False
    """Whether the process will end the mount as soon as everything is written back."""
    outcome: str | None = None
    """On exit: a description of what was lost; empty if nothing was."""
    kept_changes: int = 0
    """On exit: the number of unsent changes that remain in the cache for the next mount."""
    socket: str = ""
    """The name of the control socket. Older releases omit it, and use the name of the status file
    with ``.sock`` in place of ``.json``."""
    conflicts: int = 0
    """On exit: the number of unresolved conflicts, including ``refused``."""
    refused: int = 0
    has_missed_events: bool = False
    """Whether inotify has missed changes of other machines."""
    lacks_space: bool = False
    """Whether written data waits for free space on the chunkservers."""
    options: tuple[str, ...] = ()
    """The mount options as given, including ``volume=``; empty if they do not fit."""
    takeover: str = ""
    """The name of the socket for a successor. Release 0.2 has none."""
    is_replaced: bool = False
    """On exit: whether a successor serves the mount."""
    internal_errors: InternalErrors | None = None
    kernel_limits: str = ""
    """The guarantees that the kernel or the driver prevents."""
    earlier_loss: str = ""
    """The start of the report of what an earlier mount of this mount point could not send, if
    the record could not take it."""
    unsaved: str = ""
    """The start of ``SalvageStore.failure``."""
    sessions: Sessions | None = None
    """The sessions that no process uses once this file is unlocked."""
    is_stalled: bool = False
    """Whether buffered changes cannot be sent."""
    disk_cache_trouble: str = ""
    """The start of ``DiskCache.trouble``."""
    member_trouble: str = ""
    """Why member clusters cannot be used, with the remedies."""
    is_unmounted: bool = False
    """Whether the process has stopped serving the kernel."""
    release: str = ""
    protocol_version: int = 0
    """0 in releases up to 0.7."""
    refusal: str = ""
    """Why servers of another release refuse the mount, with the remedy."""
    covered: int | None = None
    """The process's descriptor of the directory that the mount covers (`covering.py`)."""
    mode: str = ""
    journaled_changes: int = 0
    """On exit: the number of unsent changes that remain in the journal for the next mount."""
    journal_trouble: str = ""
    """Why the journal is unusable, or that of an earlier mount is unsent, with the remedies."""


class StatusFile:
    """The status file of a mount that this process serves. Each change is written at once."""

    def __init__(
        self, mount: Mount, driver: str, options: Sequence[str] = (), mode: str = ""
    ) -> None:
        """Create the file under a name that nobody reads until ``publish``. Raises TideError."""
        pid = os.getpid()
        self._path = runtime_directory() / _name_of(mount)
        self.socket = self._path.with_suffix(f".{pid}{SOCKET}")
        """The path of this process's control socket (`client/mount/control.py`)."""
        self.takeover_socket = self.socket.with_suffix(TAKEOVER_SOCKET)
        self._status = Status(
            pid,
            began(pid) or 0,
            mount.point,
            driver,
            socket=self.socket.name,
            takeover=self.takeover_socket.name,
            release=THIS_RELEASE,
            protocol_version=PROTOCOL_VERSION,
            covered=descriptor_of(mount.point),
            mode=mode,
        )
        if fits(options):
            self._status = msgspec.structs.replace(self._status, options=tuple(options))
        self._new: Path | None = self._path.with_suffix(f".{pid}")
        self._is_closed = True
        try:
            self._file = os.open(self._new, os.O_RDWR | os.O_CREAT | os.O_TRUNC, 0o600)
            self._is_closed = False
            fcntl.flock(self._file, fcntl.LOCK_EX)
            os.posix_fallocate(self._file, 0, STATUS_MAX_BYTES)
            self._write()
        except OSError as error:
            self.discard_unpublished()
            raise TideError(
                Code.DEVICE_ERROR,
                f"the status file of the mount cannot be written ({error.strerror}): make sure that"
                f" {self._path.parent} is writable and has free space",
            ) from None

    def publish(self) -> None:
        """Replace the status file of any earlier process. The mount also works without one."""
        assert self._new is not None, "only once"
        _remove_socket_of_killed(self._path)
        _displace_killed(self._path, self._status.point)
        for other in self._path.parent.glob(f"{self._path.stem}.*[0-9]"):
            if _status_of_killed(other) is not None:  # a successor that died before its commit
                with contextlib.suppress(OSError):
                    other.unlink()
        try:
            self._new.rename(self._path)
        except OSError as error:
            log.warning("commands cannot find this mount: %s", error)
        else:
            self._new = None

    def discard_unpublished(self) -> None:
        """Remove the file, unless it was published."""
        if self._new is not None:
            with contextlib.suppress(OSError):
                self._new.unlink()
            if not self._is_closed:
                self._is_closed = True
                os.close(self._file)

    def update(self, unwritten_bytes: int, waits_for: str, *, is_stalled: bool = False) -> None:
        """Write the current write-back state."""
        self._change(
            unwritten_bytes=unwritten_bytes, waits_for=waits_for[:1_000], is_stalled=is_stalled
        )

    def set_trouble(self, errors: InternalErrors | None, *, space: bool, events: bool) -> None:
        """Record the internal errors of this process, whether written data waits for free
        ``space``, and whether inotify has missed ``events``."""
        self._change(internal_errors=errors, lacks_space=space, has_missed_events=events)

    def set_warnings(self, kernel_limits: str, loss: str) -> None:
        """Record what the user of a new mount should know."""
        self._change(kernel_limits=kernel_limits, earlier_loss=_shortened(loss))

    def set_unsaved(self, failure: str) -> None:
        """Record that lost changes could not be saved."""
        self._change(unsaved=_shortened(failure))

    def set_disk_cache_trouble(self, trouble: str) -> None:
        """Record why the disk cache is bypassed."""
        self._change(disk_cache_trouble=_shortened(trouble))

    def set_journal_trouble(self, trouble: str) -> None:
        """Record what is wrong with the journals."""
        self._change(journal_trouble=_shortened(trouble, JOURNAL_TROUBLE_MAX_BYTES))

    def set_refusal(self, refusal: str) -> None:
        """Record why servers of another release refuse the mount; empty if they do not."""
        self._change(refusal=_shortened(refusal))

    def set_member_troubles(self, troubles: Sequence[str]) -> None:
        """Record the trouble of each member cluster, which may be empty."""
        self._change(member_trouble=_shortened("; ".join(filter(None, troubles))))

    @property
    def sessions(self) -> Sessions | None:
        """The sessions that the file lists."""
        return self._status.sessions

    def set_sessions(self, sessions: Sessions | None) -> None:
        """List the sessions that the next mount ends if this process is killed."""
        self._change(sessions=sessions)

    def set_ending(self) -> None:
        """Record that the mount is about to be unmounted."""
        self._change(ending=True)

    def set_unmounted(self) -> None:
        """Record that the kernel has ended the mount in all its locations."""
        self._change(is_unmounted=True)

    def set_replaced(self) -> None:
        """Record that a successor has taken over. The name of the file is now the successor's."""
        self._change(unwritten_bytes=0, waits_for="", outcome="", is_replaced=True)

    def close(
        self,
        outcome: str,
        kept_changes: int = 0,
        conflicts: int = 0,
        refused: int = 0,
        *,
        journaled_changes: int = 0,
    ) -> None:
        """Write the outcome, and unlink the file. Later changes are ignored."""
        self._change(
            unwritten_bytes=0,
            waits_for="",
            outcome=outcome[:1_000],
            kept_changes=kept_changes,
            conflicts=conflicts,
            refused=refused,
            journaled_changes=journaled_changes,
            journal_trouble="",
        )
        try:
            if self._path.stat().st_ino == os.fstat(self._file).st_ino:
                self._path.unlink()  # else it belongs to another mount
        except FileNotFoundError:
            pass
        self._is_closed = True
        os.close(self._file)

    def _change(self, **changes: int | str | InternalErrors | Sessions | None) -> None:
        status = msgspec.structs.replace(self._status, **changes)
        if status != self._status and not self._is_closed:
            self._status = status
            try:
                self._write()
            except OSError as error:  # a full copy-on-write disk must not end the mount
                log.warning("%s is outdated: %s", self._path, error.strerror)

    def _write(self) -> None:
        os.pwrite(self._file, msgspec.json.encode(self._status).ljust(STATUS_MAX_BYTES), 0)


def _shortened(text: str, max_bytes: int = LOSS_MAX_BYTES) -> str:
    start = text.encode(errors="replace")[:max_bytes].decode(errors="ignore")
    return text if start == text else f"{start} ... (the log of the mount has the rest)"


def fits(options: Sequence[str]) -> bool:
    """Whether a status can hold these mount options."""
    try:
        return len(msgspec.json.encode(options)) <= OPTIONS_MAX_BYTES
    except UnicodeEncodeError:
        return False


def socket_of(mount: Mount) -> Path:
    """The path of the control socket of one of this user's mounts."""
    path = runtime_directory() / _name_of(mount)
    status = status_of(mount)
    return path.with_name(status.socket) if status and status.socket else path.with_suffix(SOCKET)


def _remove_socket_of_killed(path: Path) -> None:
    """Remove the sockets that the status file at ``path`` names, if its process was killed."""
    with contextlib.suppress(OSError):
        status = _read(path.read_bytes())
        if status is not None and status.socket and began(status.pid) != status.began:
            for name in filter(None, (status.socket, status.takeover)):
                path.with_name(name).unlink(missing_ok=True)


def _displace_killed(path: Path, point: str) -> None:
    """Preserve the status file at ``path`` if it lists the sessions of a mount that was killed on
    another point. Otherwise they would hold their leases and locks until they expire."""
    status = _status_of_killed(path)
    if status is not None and status.point != point and status.sessions is not None:
        with contextlib.suppress(OSError):
            path.rename(_displaced_path(status.point))


def _displaced_path(point: str) -> Path:
    return runtime_directory() / f"mount-{zlib.crc32(os.fsencode(point)):08x}{DISPLACED}"


def remove_orphans(top: Path, pids: Collection[int]) -> None:
    """Remove the files of killed clients: those that served mounts below ``top``, and ``pids``."""
    for path in runtime_path().glob("mount-*"):
        with contextlib.suppress(FileNotFoundError):
            if path.suffix in (".json", DISPLACED):
                status = _read(path.read_bytes())
                if status is not None and Path(status.point).is_relative_to(top):
                    _remove_socket_of_killed(path)
                    path.unlink()
            elif any(f".{pid}" in path.suffixes for pid in pids):
                path.unlink()


def status_of(mount: Mount) -> Status | None:
    """The status of a mount; None unless its process is running."""
    file = _open(mount)
    if file is None:
        return None
    try:
        return _if_running(mount, file)
    finally:
        os.close(file)


def last_status_of(mount: Mount) -> Status | None:
    """The status of one of this user's mounts, even if its process was killed or runs in another
    pid namespace. A bind mount has none."""
    status = _read_file(runtime_directory() / _name_of(mount))
    return status if status is not None and status.point == mount.point else None


def statuses_for(point: str) -> dict[str, Status]:
    """The last status of each of this user's mounts on ``point`` by device, even after an
    unmount."""
    found = {path.stem: _read_file(path) for path in runtime_directory().glob("mount-*.json")}
    return {
        name.removeprefix("mount-").replace("-", ":"): status
        for name, status in found.items()
        if status is not None and status.point == point
    }


def sessions_of_killed(point: str) -> list[Sessions]:
    """The sessions of this user's killed mounts on ``point``. A displaced file is deleted."""
    displaced = _displaced_path(point)
    found = []
    # The displaced file comes last, because another mount may be renaming a file to it.
    for path in (*runtime_directory().glob("mount-*.json"), displaced):
        status = _status_of_killed(path)
        if status is not None and status.point == point and status.sessions is not None:
            found.append(status.sessions)
            if path is displaced:
                path.unlink(missing_ok=True)
    return found


def _status_of_killed(path: Path) -> Status | None:
    """A free lock proves the death in any pid namespace: it lasts until its last descriptor is
    closed (flock(2))."""
    with contextlib.suppress(OSError), path.open("rb") as file:
        fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        return _read(file.read())
    return None


def log_name(point: str) -> str:
    """The name of the log file of a client process in the background."""
    return f"{quote(point, safe='')[-200:]}.log"


def _read_file(path: Path) -> Status | None:
    try:
        return _read(path.read_bytes())
    except FileNotFoundError:
        return None


def _if_running(mount: Mount, file: int) -> Status | None:
    status = _read(os.pread(file, STATUS_MAX_BYTES, 0))
    if status is None or status.point != mount.point or began(status.pid) != status.began:
        return None
    return status


def _open(mount: Mount) -> int | None:
    """Open a mount's status file in this user's directory or, for root, also in the directories of
    the mount's owner. Root does not trust those directories, which may contain anything."""
    directories = [runtime_directory()]
    if os.geteuid() == 0 and mount.owner != 0:
        directories += [Path(f"/run/user/{mount.owner}/tidefs"), _temporary(mount.owner)]
    for directory in directories:
        try:
            return os.open(
                directory / _name_of(mount),
                os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK,
            )
        except OSError:
            continue
    return None


class Watch:
    """Follows the process that serves a mount until it exits. The caller must close the watch."""

    def __init__(self, status: Status, file: int, process: int) -> None:
        self.status = status
        self.process = process
        """A descriptor of the process (pidfd_open(2))."""
        self._file = file

    def read(self) -> Status:
        """The current status, or else the last one that was read."""
        self.status = _read(os.pread(self._file, STATUS_MAX_BYTES, 0)) or self.status
        return self.status

    def close(self) -> None:
        os.close(self._file)
        os.close(self.process)


def watch(mount: Mount) -> Watch | None:
    """A watch on the process that serves ``mount``; None when none is known."""
    file = _open(mount)
    if file is None:
        return None
    status = _if_running(mount, file)
    try:
        if status is not None:
            return Watch(status, file, linux.pidfd_open(status.pid))
    except ProcessLookupError:
        pass
    os.close(file)
    return None


def _read(text: bytes) -> Status | None:
    try:
        return msgspec.json.decode(text, type=Status)
    except msgspec.DecodeError:
        return None


def _name_of(mount: Mount) -> str:
    return f"mount-{mount.device.replace(':', '-')}.json"


def waiting_for(unwritten_bytes: int, waits_for: str) -> str:
    """A description of what the shutdown of a mount is waiting for."""
    what = "the last changes to be sent"
    if unwritten_bytes:
        what = f"{format_size(unwritten_bytes)} to be written"
    return f"{what} ({waits_for})" if waits_for else what


def describe_journaled(changes: int) -> str:
    """What a mount that ends without its servers has left, and the remedy."""
    what = "1 unsent change stays" if changes == 1 else f"{changes:,} unsent changes stay"
    return (
        f"{what} in the journal on this machine: mount the same file system again to complete the"
        " write-back, or see `tidefs salvage`"
    )


def began(pid: int) -> int | None:
    """The start time of a process; None if it has exited (proc(5): stat, field 22)."""
    fields = stat_fields(f"/proc/{pid}")
    return int(fields[19]) if fields and fields[0] not in b"ZX" else None


def is_stopped(pid: int) -> bool:
    """Whether a signal has stopped a process (proc(5): stat, field 3)."""
    return stat_fields(f"/proc/{pid}")[:1] == [b"T"]


def describe_stopped(status: Status) -> str:
    """The cause and the remedy for a mount whose process is stopped."""
    return (
        f"the process of the mount on {status.point} is stopped; continue it with"
        f" `kill -CONT {status.pid}`"
    )


def runtime_directory() -> Path:
    """This user's private directory for status files, which is created if necessary."""
    uid = os.geteuid()
    directory = runtime_path()
    try:
        directory.mkdir(mode=0o700, exist_ok=True)
        found = directory.lstat()
    except OSError as error:
        raise TideError(Code.ACCESS_DENIED, f"{directory}: {error.strerror}") from None
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != uid or found.st_mode & 0o022:
        raise TideError(
            Code.ACCESS_DENIED,
            f"{directory} must be a directory that only user {uid} may write to: remove it",
        )
    return directory


@contextlib.contextmanager
def runtime_directory_restored() -> Iterator[None]:
    """Remove the runtime directory after the block if it is new and empty."""
    existed = local_paths.exists(runtime_path())
    try:
        yield
    finally:
        if not existed:
            with contextlib.suppress(OSError):
                runtime_path().rmdir()


def runtime_path() -> Path:
    """The path of ``runtime_directory``, which need not exist."""
    uid = os.geteuid()
    if uid == 0 and (uid := _root_as_user()) == 0:
        return Path("/run/tidefs")
    if given := os.environ.get("XDG_RUNTIME_DIR"):
        return Path(given) / "tidefs"
    return _temporary(uid)


def _root_as_user() -> int:
    """0 if root owns /run. Otherwise its id outside this user namespace (user_namespaces(7))."""
    with contextlib.suppress(OSError):
        if os.stat("/run").st_uid != 0:
            for line in Path("/proc/self/uid_map").read_text().splitlines():
                inside, outside, _ = map(int, line.split())
                if inside == 0:
                    return outside
    return 0


def _temporary(uid: int) -> Path:
    return Path(tempfile.gettempdir()) / f"tidefs-{uid}"
