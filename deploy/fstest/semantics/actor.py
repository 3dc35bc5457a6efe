"""Executes the steps of one mount in a litmus test: real system calls, and the requests of
``tidefs disconnect`` and ``tidefs reconnect``."""

import errno
import fcntl
import itertools
import mmap
import os
import tempfile
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

import trio

from ....client.coda.disconnected.connectivity import Order
from ....fs.flight_recorder import DIRECTORY_VARIABLE
from ....fs.limits import KIB
from ....fs.messages.mount import OrderConnection
from ...admin.mounts.client import MountClient, with_mount
from ...admin.offline.reintegration import send_all
from ...console import count
from ...exits import Exit, Failure
from ..testbed.clients import Client
from ..testbed.janitor import environment
from ..testbed.recordings import RINGS
from . import contents
from .model import ERROR_PREFIX, UNSUPPORTED
from .steps import BLOCK_BYTES, NAMES, Action, File


class Link:
    """Injects the faults of one mount, for the thread of a test. Failure if a request fails."""

    def __init__(self, client: Client) -> None:
        self.recorder = str(client.directory)
        self._client = client
        self._point = client.point
        self._token = trio.lowlevel.current_trio_token()

    def kill(self) -> None:
        """Kill the client."""
        trio.from_thread.run(self._client.kill, trio_token=self._token)

    def restart(self) -> None:
        """Mount in place of the killed client."""
        with environment({DIRECTORY_VARIABLE: RINGS}):
            trio.from_thread.run(self._client.start, trio_token=self._token)

    def cut(self, *, weak: bool) -> None:
        """Take the mount offline, or make it weakly connected."""
        order = Order.WEAK if weak else Order.DISCONNECT
        with_mount(self._point, lambda mount: mount.call(OrderConnection(order.value)))

    def join(self) -> None:
        """Reconnect the mount, and wait until its offline log is empty."""

        async def reconnect(mount: MountClient) -> int:
            await mount.call(OrderConnection(Order.NONE.value))
            return (await send_all(mount, lambda text: None)).refused

        if refused := with_mount(self._point, reconnect):
            raise Failure(
                Exit.PARTIAL,
                f"the servers refused {count(refused, 'offline change')} of a test: check the free"
                " space with `tidefs status`, and the quotas",
            )


NUMBER_BYTES = 8
READ_BYTES = 1_020 * KIB
"""The size of one read(2): as much as `strict` reads atomically, more than any test file."""
NOT_HERE = "not here"
"""The observation for a file that is unavailable offline."""
NONE = "none"
"""The observation for a conflict copy that does not exist."""
_LACKING = frozenset({errno.EOPNOTSUPP, errno.ENOSYS, errno.ENOLCK, errno.ENODEV, errno.ESPIPE})
"""How a file system refuses a kind of call. See fcntl(2) for ENOLCK, mmap(2) for ENODEV, and
lseek(2) for ESPIPE."""


class Actor:
    """Executes actions in ``directory``, the test directory as seen through one mount. Only
    faults need a ``link``."""

    def __init__(
        self, who: int, directory: Path, files: tuple[File, ...], link: Link | None
    ) -> None:
        self._who = who
        self._path = directory
        self._link = link
        self._directory = -1
        self._block_bytes = defaultdict(
            lambda: BLOCK_BYTES, {file.name: file.block_bytes for file in files}
        )
        self._is_cut = False
        self._record_numbers = itertools.count()
        self._files: dict[str, int] = {}
        self._maps: dict[str, mmap.mmap] = {}

    def prepare(self, files: tuple[File, ...]) -> None:
        """Create the directory and the files that exist before the first step."""
        self._path.mkdir()
        for file in files:
            block = contents.block(file.word, file.block_bytes)
            (self._path / file.name).write_bytes(block * file.blocks)

    def enter(self) -> None:
        """Open the directory, so that a step looks up only its own name and not a whole path."""
        self._directory = os.open(self._path, os.O_PATH | os.O_DIRECTORY)

    def do(self, action: Action) -> str:
        """Execute an action. Returns its observation, or the error of a failed call."""
        try:
            return getattr(self, f"_{action.method}")(*action.arguments) or ""
        except OSError as error:
            return seen_of(error)
        except KeyError:
            return f"{ERROR_PREFIX}an earlier step has failed to open or map the file"

    def leave(self) -> None:
        """Close everything, and reconnect: the next test needs a connected mount."""
        self.close()
        if self._is_cut:
            self._reconnect()

    def close(self) -> None:
        """Close everything, and ignore errors."""
        for mapping in self._maps.values():
            with suppress(BufferError):  # a blocked store still uses it
                mapping.close()
        self._maps.clear()
        for descriptor in (*self._files.values(), self._directory):
            with suppress(OSError):
                os.close(descriptor)
        self._files.clear()
        self._directory = -1

    def _opened(self, name: str, flags: int) -> int:
        try:
            return os.open(name, flags | os.O_NOFOLLOW, 0o644, dir_fd=self._directory)
        except OSError as error:
            if error.errno == errno.EINVAL and flags & os.O_DIRECT:  # open(2)
                raise OSError(errno.EOPNOTSUPP, "O_DIRECT") from None
            raise

    # --- names

    def _look_up(self, name: str) -> str:
        try:
            os.stat(name, dir_fd=self._directory)
        except FileNotFoundError:
            return "absent"
        return "there"

    def _size(self, name: str) -> str:
        size = os.stat(name, dir_fd=self._directory).st_size / self._block_bytes[name]
        return f"{size:g} block{'' if size == 1 else 's'}"

    def _create(self, name: str) -> None:
        os.close(self._opened(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL))

    def _make(self, name: str, word: str) -> None:
        with open(self._opened(name, os.O_WRONLY | os.O_CREAT | os.O_TRUNC), "wb") as file:
            file.write(contents.block(word, self._block_bytes[name]))

    def _publish(self, name: str, word: str, blocks: int) -> None:
        temporary = f".{name}.{NAMES[self._who]}"
        with open(self._opened(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL), "wb") as file:
            file.write(contents.block(word, self._block_bytes[name]) * blocks)
        self._rename(temporary, name)

    def _rename(self, old: str, new: str) -> None:
        os.rename(old, new, src_dir_fd=self._directory, dst_dir_fd=self._directory)

    def _delete(self, name: str) -> None:
        os.unlink(name, dir_fd=self._directory)

    # --- open files

    def _open(self, name: str, to_write: bool, to_append: bool) -> None:
        append = os.O_APPEND | os.O_WRONLY if to_append else 0
        self._files[name] = self._opened(name, append or (os.O_RDWR if to_write else os.O_RDONLY))

    def _close_file(self, name: str) -> None:
        os.close(self._files.pop(name))

    def _write(self, name: str, word: str, first: int, blocks: int) -> None:
        block = contents.block(word, self._block_bytes[name])
        for number in range(first, first + blocks):
            os.pwrite(self._files[name], block, number * len(block))

    def _read(self, name: str) -> str:
        return contents.described(_all(self._files[name]), self._block_bytes[name])

    def _sync(self, name: str) -> None:
        os.fsync(self._files[name])

    def _append(self, name: str, records: int) -> None:
        for number in itertools.islice(self._record_numbers, records):
            os.write(self._files[name], contents.record(NAMES[self._who], number))

    def _add_one(self, name: str) -> str:
        number = _number(os.pread(self._files[name], NUMBER_BYTES, 0))
        os.pwrite(self._files[name], b"%0*d" % (NUMBER_BYTES, number + 1), 0)
        return f"{number} to {number + 1}"

    def _lock(self, name: str) -> None:
        fcntl.flock(self._files[name], fcntl.LOCK_EX)

    def _try_lock(self, name: str) -> str:
        try:
            fcntl.flock(self._files[name], fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return "refused"
        return "got it"

    def _unlock(self, name: str) -> None:
        fcntl.flock(self._files[name], fcntl.LOCK_UN)

    # --- whole files

    def _peek(self, name: str, direct: bool = False, beside: bool = False) -> str:
        if not (found := self._beside(name) if beside else name):
            return NONE
        data = self._content(found, os.O_DIRECT if direct else 0)
        return contents.described(data, self._block_bytes[name])

    def _try_peek(self, name: str) -> str:
        try:
            return self._peek(name)
        except OSError as error:
            if error.errno == errno.ENONET:
                return NOT_HERE
            raise

    def _read_number(self, name: str) -> str:
        return str(_number(self._content(name)))

    def _count_records(self, name: str, beside: bool) -> str:
        found = self._beside(name) if beside else name
        return contents.counted(self._content(found)) if found else NONE

    def _content(self, name: str, flags: int = 0) -> bytes:
        descriptor = self._opened(name, os.O_RDONLY | flags)
        try:
            return _all(descriptor)
        finally:
            os.close(descriptor)

    def _beside(self, name: str) -> str:
        """Return the name of the conflict copy of a file (`client/coda/disconnected/conflicts.py`);
        empty if there is none."""
        names = (other for other in os.listdir(self._path) if other.startswith(f"{name} (conflict"))
        return next(names, "")

    # --- mappings, and the link

    def _map(self, name: str) -> None:
        try:
            self._maps[name] = mmap.mmap(self._files[name], self._block_bytes[name])
        except ValueError:
            raise OSError("the file is shorter than one block") from None

    def _store(self, name: str, word: str) -> None:
        """A read(2) into the mapping fails with EFAULT where an assignment would raise SIGBUS, as
        after another mount's truncation (mmap(2))."""
        with tempfile.TemporaryFile(buffering=0) as source:
            source.write(contents.block(word, self._block_bytes[name]))
            os.preadv(source.fileno(), [self._maps[name]], 0)

    def _sync_mapping(self, name: str) -> None:
        self._maps[name].flush()

    def _unmap(self, name: str) -> None:
        self._maps.pop(name).close()

    def _disconnect(self, weak: bool) -> None:
        assert self._link
        self._is_cut = True
        self._link.cut(weak=weak)

    def _reconnect(self) -> None:
        assert self._link
        self._link.join()
        self._is_cut = False

    def _crash(self) -> None:
        assert self._link
        self._link.kill()
        self.close()
        self._link.restart()
        self.enter()


def seen_of(error: OSError) -> str:
    """The observation of a call that has failed."""
    return UNSUPPORTED if error.errno in _LACKING else f"{ERROR_PREFIX}{error.strerror or error}"


def _number(data: bytes) -> int:
    if data and not data.isdigit():
        raise OSError("the file is neither empty nor a number")
    return int(data or b"0")


def _all(descriptor: int) -> bytes:
    """The whole content of an open file."""
    pieces: list[bytes] = []
    with mmap.mmap(-1, READ_BYTES) as memory:  # page-aligned, as O_DIRECT requires
        while length := os.preadv(descriptor, [memory], len(pieces) * READ_BYTES):
            pieces.append(memory[:length])
            if length < READ_BYTES:
                break
    return b"".join(pieces)
