"""The mount process: readiness, exit by signal or umount, stale mount points, and messages."""

import errno
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path
from typing import Any

import pytest
import trio
from tidefs.client.client import open_client
from tidefs.client.file_io import writer as writeback
from tidefs.client.fuse import mountinfo
from tidefs.client.fuse.protocol import negotiation
from tidefs.client.mount import status_file, unmount, watchdog_program
from tidefs.client.mount.point import free_point
from tidefs.client.mount.process import run_mount
from tidefs.client.mount.request import MountRequest
from tidefs.client.options import parse_options
from tidefs.fs.attributes import Attributes, Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.base import Request
from tidefs.fs.messages.hello import METASERVER
from tidefs.fs.messages.meta import (
    CloseSession,
    Commit,
    Create,
    EntryReply,
    GetAttributes,
    GetSpace,
    GetXattr,
    Lookup,
    Node,
    Space,
)
from tidefs.fs.ports import Ports
from tidefs.fs.ports.clock import RealClock
from tidefs.fs.ports.network_real import RealNetwork
from tidefs.fs.ports.randomness import RealRandomness
from tidefs.fs.rpc.peer import Identity, serve
from tidefs.tests.capabilities import has
from tidefs.tests.client.fake_servers import CLUSTER, Answer, FakeMeta, Group, until
from tidefs.tests.mount.drivers import errno_of

pytestmark = pytest.mark.mount

DIES_BUSY = Path(__file__).with_name("dies_busy.py")

ROOT = Attributes(1, Kind.DIRECTORY, 0o755, 2, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1)
FILE = Attributes(2, Kind.FILE, 0o644, 1, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1)


class SmallMeta(FakeMeta):
    """A fake metaserver on real sockets, with an empty root.

    Files can be created, but are not retained. It grants no leases, which `nfs` mounts do not
    request.
    """

    def __init__(self, directory: Path) -> None:
        super().__init__(None, "localhost", view=Group())  # type: ignore[arg-type]
        self.view.elect(self)
        self.address = f"unix:{directory}/meta"

    async def run(self) -> None:
        ports = Ports(RealClock(), RealRandomness(), None, RealNetwork())  # type: ignore[arg-type]
        listener = await ports.network.listen(self.address)
        try:
            async with trio.open_nursery() as nursery:
                await serve(
                    ports,
                    listener,
                    Identity(CLUSTER, METASERVER, self.server),
                    self.handle,
                    nursery,
                )
        finally:
            listener.close()

    def default(self, request: Request[Any]) -> Answer | None:
        answers: dict[type[Request[Any]], Answer] = {
            GetAttributes: Node(ROOT),
            GetSpace: Space(1 << 30, 1 << 29, 1),
            Lookup: TideError(Code.NO_ENTRY, "empty"),
            GetXattr: TideError(Code.NO_ATTRIBUTE, "none"),
            Create: EntryReply(FILE, ROOT),
            Commit: Node(FILE),
        }
        return answers.get(type(request)) or super().default(request)


@pytest.fixture
def point(tmp_path: Path) -> Any:
    directory = tmp_path / "mnt"
    directory.mkdir()
    yield directory
    while mountinfo.mount_at(str(directory)):
        subprocess.run(["umount", "-l", directory], check=True)


@pytest.fixture
async def meta(tmp_path: Path, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch) -> SmallMeta:
    """A fake metaserver. In-process mounts write their data back only at unmount, however late."""
    monkeypatch.setattr(writeback, "WRITE_BEHIND_AGE_MS", 3_600_000)
    meta = SmallMeta(tmp_path)
    nursery.start_soon(meta.run)
    while not (tmp_path / "meta").exists():  # noqa: ASYNC110
        await trio.sleep(0.01)
    return meta


@asynccontextmanager
async def mounted(
    meta: SmallMeta, point: Path, *options: str, failure: str = ""
) -> AsyncIterator[trio.Event]:
    """Mount in this process; yield an event that is set when the mount has ended cleanly, or with
    this ``failure``."""
    chosen = parse_options(options, mode="nfs")
    request = MountRequest([meta.address], str(point), "a,b \xef", chosen)
    ready, ended = trio.Event(), trio.Event()

    async def run() -> None:
        with pytest.raises(TideError, match=failure) if failure else nullcontext():
            await run_mount(request, ready.set)
        ended.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run)
        await ready.wait()
        yield ended
        await ended.wait()


def start_process(meta: SmallMeta, point: Path) -> subprocess.Popen[bytes]:
    script = f"""if True:
        import trio
        from tidefs.client.mount.process import run_mount
        from tidefs.client.mount.request import MountRequest
        from tidefs.client.options import parse_options
        options = parse_options([], mode="nfs")
        request = MountRequest([{meta.address!r}], {str(point)!r}, "x", options)
        trio.run(run_mount, request, lambda: print("ready", flush=True))
    """
    return subprocess.Popen([sys.executable, "-c", script], stdout=subprocess.PIPE)


async def in_thread(work: Any, *arguments: Any) -> Any:
    return await trio.to_thread.run_sync(work, *arguments)


WRITER = """if True:
    import os
    file = os.open("file", os.O_WRONLY | os.O_CREAT)
    os.write(file, b"dirty")
    input("ready\\n")
    for call in (lambda: os.write(file, b"more"), lambda: os.close(file)):
        try:
            call()
        except OSError as error:
            print(error.errno)
"""


async def start_writer(point: Path) -> subprocess.Popen[bytes]:
    """Start a process that keeps a written file open. If this process did, the helper that
    unmounts would inherit the descriptor, and write the file back by closing it."""
    command, pipe = [sys.executable, "-I", "-c", WRITER], subprocess.PIPE
    writer = await in_thread(lambda: subprocess.Popen(command, cwd=point, stdin=pipe, stdout=pipe))
    assert await in_thread(writer.stdout.readline) == b"ready\n"
    return writer


async def assert_disconnected(writer: subprocess.Popen[bytes]) -> None:
    printed, _ = await in_thread(writer.communicate, b"\n")
    assert list(map(int, printed.split())) == [errno.ENOTCONN] * 2


async def test_ready_means_usable_and_umount_ends_it(meta: SmallMeta, point: Path) -> None:
    async with mounted(meta, point) as ended:
        mount = mountinfo.mount_at(str(point))
        assert mount is not None
        assert mount.is_tidefs
        assert mount.source == "tidefs:a,b \xef"
        assert status_file.status_of(mount).pid == os.getpid()  # type: ignore[union-attr]
        assert (await in_thread(os.stat, point)).st_ino == 1
        read_ahead = Path(f"/sys/class/bdi/{mount.device}/read_ahead_kb")
        if has("root"):  # only root may raise it
            assert read_ahead.read_text() == "1024\n"  # noqa: ASYNC240
        with pytest.raises(TideError) as failed:
            await free_point(str(point))
        assert failed.value.code is Code.BUSY
        assert "tidefs umount" in str(failed.value)
        await in_thread(lambda: unmount.detach(str(point), lazy=False))
        await ended.wait()
    assert status_file.status_of(mount) is None
    assert meta.of(CloseSession)


async def test_a_signal_writes_everything_and_closes_the_session(
    meta: SmallMeta, point: Path
) -> None:
    async with mounted(meta, point) as ended:
        writer = await start_writer(point)
        assert meta.of(Commit) == []
        os.kill(os.getpid(), signal.SIGTERM)
        await ended.wait()
    await assert_disconnected(writer)
    assert mountinfo.mount_at(str(point)) is None
    names = [type(request).__name__ for request in meta.requests]
    assert names.index("Commit") < names.index("CloseSession")
    assert meta.payloads[names.index("Commit")] == b"dirty"


@pytest.mark.parametrize(
    ("names", "forced_ms"),
    [("SIGTERM SIGHUP", 0), ("SIGHUP SIGTERM", 0), ("SIGTERM SIGINT", 10**6)],
)
async def test_signals_that_arrive_together_lose_nothing(
    meta: SmallMeta, point: Path, names: str, forced_ms: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tidefs.client.mount.process.FORCED_UNMOUNT_MS", forced_ms)
    async with mounted(meta, point) as ended:
        writer = await start_writer(point)
        for name in names.split():
            signal.raise_signal(signal.Signals[name])
        await ended.wait()
    await assert_disconnected(writer)
    assert b"dirty" in meta.payloads
    assert meta.of(CloseSession)


async def test_a_second_signal_abandons_the_write_back(
    meta: SmallMeta, point: Path, caplog: pytest.LogCaptureFixture
) -> None:
    meta.rules.append(lambda request: "silence" if isinstance(request, Commit) else None)
    async with mounted(meta, point, failure="5 bytes .* are lost") as ended:
        writer = await start_writer(point)
        os.kill(os.getpid(), signal.SIGTERM)
        await until(lambda: meta.of(Commit))
        os.kill(os.getpid(), signal.SIGTERM)
        await ended.wait()
    await assert_disconnected(writer)
    assert mountinfo.mount_at(str(point)) is None
    assert "5 bytes" in caplog.text
    assert "recorded 1 lost change" in caplog.text


async def test_umount_reports_the_processes_that_use_the_mount(
    meta: SmallMeta, point: Path
) -> None:
    async with mounted(meta, point):
        sleeper = await in_thread(lambda: subprocess.Popen(["sleep", "60"], cwd=point))
        try:
            with pytest.raises(TideError) as failed:
                await in_thread(lambda: unmount.unmount(str(point)))
            assert failed.value.code is Code.BUSY
            assert str(sleeper.pid) in str(failed.value)
        finally:
            sleeper.kill()
            sleeper.wait()
        await in_thread(lambda: unmount.detach(str(point), lazy=False))


async def test_read_only(meta: SmallMeta, point: Path) -> None:
    async with mounted(meta, point, "ro"):
        with pytest.raises(OSError, match="Read-only"):
            await in_thread((point / "file").touch)
        await in_thread(lambda: unmount.detach(str(point), lazy=False))


async def test_a_mount_point_of_a_killed_client_is_replaced(meta: SmallMeta, point: Path) -> None:
    client = start_process(meta, point)
    try:
        assert await in_thread(client.stdout.readline) == b"ready\n"  # type: ignore[union-attr]
    finally:
        client.kill()
        client.communicate()
    with pytest.raises(OSError, match="not connected"):
        os.listdir(point)
    async with mounted(meta, point):
        assert await in_thread(os.stat, point)
        await in_thread(lambda: unmount.detach(str(point), lazy=False))
    assert os.listdir(point) == []


async def test_the_late_watchdog_of_a_killed_client_spares_the_next_mount(
    meta: SmallMeta, point: Path
) -> None:
    """The kernel reuses the number of a connection, so the new mount is given to the watchdog."""
    killed = await trio.lowlevel.open_process(["true"])
    await killed.wait()
    async with mounted(meta, point):
        mount = mountinfo.mount_at(str(point))
        assert mount is not None
        words = watchdog_program.__file__, str(killed.pid), str(point), str(mount.connection)
        await trio.run_process([sys.executable, "-P", *words], stdin=b"\1")
        assert await in_thread(os.statvfs, point)
        await in_thread(lambda: unmount.detach(str(point), lazy=False))


def test_a_blocked_program_is_released_when_a_busy_client_dies(
    point: Path, wait_until: Any
) -> None:
    """A client thread waits in the kernel for the same program that waits for the client's
    reply."""
    with subprocess.Popen([sys.executable, DIES_BUSY, point], stdout=subprocess.PIPE) as client:
        assert client.stdout is not None
        assert client.stdout.readline() == b"mounted\n"
        making = subprocess.Popen(["mkdir", point / "folder"], stderr=subprocess.DEVNULL)
        tasks = Path(f"/proc/{client.pid}/task")
        wait_until(lambda: any(") D " in (one / "stat").read_text() for one in tasks.iterdir()))
        client.kill()
        assert making.wait() == 1
    assert errno_of(os.listdir, point) == errno.ENOTCONN


async def test_a_client_that_is_killed_while_it_mounts_ends(meta: SmallMeta, point: Path) -> None:
    meta.rules.append(lambda request: "silence" if isinstance(request, GetAttributes) else None)
    with start_process(meta, point) as client:
        await until(lambda: meta.of(GetAttributes))
        client.kill()
        await in_thread(lambda: client.wait(timeout=60))
    with pytest.raises(OSError, match="not connected"):
        os.listdir(point)
    unmount.detach(str(point), lazy=False)


async def test_umount_waits_for_the_process(meta: SmallMeta, point: Path) -> None:
    client = start_process(meta, point)
    try:
        assert await in_thread(client.stdout.readline) == b"ready\n"  # type: ignore[union-attr]
        await in_thread(lambda: unmount.unmount(str(point)))
        assert client.poll() == 0
        assert len(meta.of(CloseSession)) == 1
    finally:
        client.kill()
        client.communicate()


async def test_unreachable_servers_are_reported(point: Path, monkeypatch: Any) -> None:
    monkeypatch.setitem(open_client.__kwdefaults__, "timeout_ms", 100)
    request = MountRequest(["unix:/nowhere/meta"], str(point), "x")
    with pytest.raises(TideError) as failed:
        await run_mount(request, lambda: None)
    assert failed.value.code is Code.DISCONNECTED
    assert "/nowhere/meta" in str(failed.value)
    assert mountinfo.mount_at(str(point)) is None


async def test_a_mount_point_must_be_valid_utf8(tmp_path: Path) -> None:
    place = tmp_path / os.fsdecode(b"caf\xe9")
    place.mkdir()
    with pytest.raises(TideError, match="UTF-8"):
        await free_point(str(place))


@pytest.mark.parametrize("kind", ["missing", "file", "proc"])
async def test_an_invalid_mount_point_is_refused(kind: str, tmp_path: Path) -> None:
    place = tmp_path / "place"
    if kind == "file":
        place.touch()
    with pytest.raises(TideError) as failed:
        await free_point("/proc" if kind == "proc" else str(place))
    expected = {"missing": Code.NO_ENTRY, "file": Code.NOT_A_DIRECTORY, "proc": Code.BUSY}
    assert failed.value.code is expected[kind]


async def test_a_mount_that_goes_offline_during_its_start_stays(meta, point, monkeypatch, caplog):
    def look(path):
        os.stat(path)
        raise OSError(errno.ENONET, "the root is not cached")

    monkeypatch.setattr("tidefs.client.fuse.helper_process.look", look)
    async with mounted(meta, point):
        await in_thread(lambda: unmount.detach(str(point), lazy=False))
    assert "the mount is offline" in caplog.text


@pytest.mark.parametrize("words", [[], ["driver=kernel"]], ids=["default", "requested"])
async def test_an_old_kernel_is_refused_and_no_other_driver_is_tried(
    meta: SmallMeta, point: Path, monkeypatch: pytest.MonkeyPatch, words: list[str]
) -> None:
    monkeypatch.setattr(negotiation, "MINOR_MIN", 99)
    request = MountRequest([meta.address], str(point), "x", parse_options(words, mode="nfs"))
    with pytest.raises(TideError, match=r"too old .* upgrade to Linux 5\.15") as failed:
        await run_mount(request, lambda: pytest.fail("mounted"))
    assert failed.value.code is Code.NOT_SUPPORTED
    assert mountinfo.mount_at(str(point)) is None


async def test_data_lost_at_exit_is_recorded_in_the_status_file(
    meta: SmallMeta, point: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The unmount command reads the outcome from the status file."""
    meta.rules.append(
        lambda request: TideError(Code.NO_SPACE, "full") if isinstance(request, Commit) else None
    )
    client = start_process(meta, point)
    with client:
        assert await in_thread(client.stdout.readline) == b"ready\n"  # type: ignore[union-attr]
        mount = mountinfo.mount_at(str(point))
        assert mount is not None
        watch = status_file.watch(mount)
        assert watch is not None
        file = await in_thread(lambda: (point / "file").open("wb", buffering=0))
        await in_thread(file.write, b"dirty")
        client.terminate()
        await in_thread(client.wait)
        assert client.returncode
        outcome = watch.read().outcome
        watch.close()
    assert outcome is not None
    assert "5 bytes that were written here are lost" in outcome
    assert "full" in outcome
    with pytest.raises(OSError, match="not connected"):
        file.close()
