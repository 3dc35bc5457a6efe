"""The end of a session, sessions that copies share, and user code beside the client's thread."""

import asyncio
import errno
import gc
import logging
import pickle
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue
from types import SimpleNamespace

import pytest
import tidefs
from tidefs import admin
from tidefs.fs.errors import TideError
from tidefs.fs.limits import MIB
from tidefs.fs.messages.meta import CloseSession, GetAttributes, GetReply
from tidefs.fs.messages.volumes import CreateVolume, Settings
from tidefs.tests.api.expiry import expire, meta_of, paused
from tidefs.tests.mount.posix import failed
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.smoke


@pytest.mark.parametrize("size", [0, 5, 3 * MIB])
def test_written_files_survive_the_session(size, fs, live):
    fs.put("staged", b"old")
    with fs.stage("staged") as staged, fs.open("a", "wb", 0) as a, fs.open("b", "ab", 0) as b:
        for data in (b"x" * size, b"tail"):
            for file in (staged, a, b):
                file.write(data)
            expire(live, fs)
    assert all(fs.read_bytes(name) == b"x" * size + b"tail" for name in ("staged", "a", "b"))


@pytest.mark.parametrize("mode", ["strict", "uncached", "afs"])
def test_open_files_of_other_modes_survive_the_session(mode, fs, connect, live):
    writer = connect(mode=mode)
    with writer.open("a", "wb", 0) as a, writer.open("b", "ab", 0) as b:
        for first, second in ((a, b), (b, a), (a, b)):
            first.write(b"x")
            second.write(b"x")
            expire(live, writer, mode)
    assert fs.read_bytes("a") == fs.read_bytes("b") == b"xxx"


@pytest.mark.full
@pytest.mark.parametrize("writes_more", [False, True])
def test_a_staged_file_that_has_yielded_its_quota_fails(writes_more, fs, connect, live):
    other = connect()
    top = other.stat(".").st_ino
    name = f"yields-{writes_more}"
    volume = CreateVolume(name, top, b"v", 0o777, 0, 0, Settings(bytes_max=4 * MIB))
    other._connected().loop.run(meta_of(other).call, volume)
    fs.put("v/staged", b"old")
    staged = fs.stage("v/staged")
    staged.write(bytes(3 * MIB))
    fs.fsync(staged)
    session = meta_of(fs).session
    with paused(fs):
        other._connected().loop.run(meta_of(other).call, CloseSession(session))
        other.put("v/other", bytes(2 * MIB))
    with pytest.raises(OSError, match="write the file again") as caught, staged:
        staged.write(b"tail" * writes_more)
    assert caught.value.errno == errno.ESTALE
    assert fs.read_bytes("v/staged") == b"old"


@pytest.mark.parametrize("closes", [False, True])
def test_a_discarded_file_is_not_retained(closes, fs, connect):
    def is_gone():
        try:
            fs._connected().loop.run(meta_of(fs).call, GetAttributes(inode))
        except TideError:
            return True

    other = connect()
    staged = other.stage("file")
    inode = other.fstat(staged).st_ino
    other.close() if closes else staged.discard()
    wait_until(is_gone)


@pytest.mark.parametrize("mode", ["nfs", "afs"])
@pytest.mark.parametrize("arguments", [("w",), ("wb",), ("w+b",), ("wb", 0)])
def test_flushed_data_is_on_the_servers(mode, arguments, fs, connect):
    with connect(mode=mode).open("file", *arguments) as file:
        for count in (1, 2):
            file.write(b"x" if "b" in arguments[0] else "x")
            file.flush()
            assert fs.read_bytes("file") == b"x" * count


def fall_silent(live, fs, meanwhile):
    """Have the effect of a pause that is longer than the session lease, for all sessions."""
    with paused(fs), tidefs.connect(live.directory) as other:
        for meta in {meta_of(fs), meta_of(fs, "strict")}:
            other._connected().loop.run(meta_of(other).call, GetReply(meta.session, 0, 2**62))
            meta._links.lease_end_ns = 0
        meanwhile()


@pytest.mark.parametrize("is_contested", [False, True])
def test_a_pause_loses_only_a_contested_lock(is_contested, fs, connect, live):
    fs.put("data", b"kept")
    holder = connect(mode="strict")
    lock = holder.lock("lock")
    fall_silent(live, holder, lambda: is_contested and fs.lock("lock").release())
    expected = "EIO" if is_contested else ""
    assert (failed(holder.remove, "data"), failed(lock.release)) == (expected, expected)
    assert fs.exists("data") == is_contested


@pytest.mark.parametrize("mode", ["nfs", "uncached", "strict", "afs"])
def test_a_holder_that_has_lost_its_lock_changes_nothing(mode, fs, connect, live):
    fs.put("data", b"kept")
    holder = connect(mode=mode)
    earlier, lock = holder.open("data", "r+b", 0), holder.lock("lock")
    buffered, staged = holder.open("data", "r+b"), holder.stage("data")
    buffered.write(b"lost")
    expire(live, holder, mode)
    for name, *arguments in [
        *[("open", "wb"), ("put", b""), ("remove",), ("rename", "new"), ("truncate", 0)],
        *[("chmod", 0), ("copy", "new"), ("link", "new"), ("setxattr", "user.a", b"")],
    ]:
        assert failed(getattr(holder, name), "data", *arguments) == "EIO", name
    assert failed(earlier.write, b"lost") == "EIO"
    assert holder.read_bytes("data") == b"kept"
    assert [*map(failed, (lock.release, buffered.close, staged.commit))] == ["EIO"] * 3
    with holder.lock("lock"), earlier:
        earlier.write(b"K")
    assert fs.read_bytes("data") == b"Kept"


def test_writes_under_a_lock_are_committed_with_it_or_never(fs, connect, live):
    holder = connect(mode="nfs")
    file = holder.open("data", "wb", 0)
    with holder.lock("lock"):
        file.write(b"kept")
    assert fs.read_bytes("data") == b"kept"
    lock = holder.lock("lock")
    file.write(b"lost")
    expire(live, holder)
    assert (failed(lock.release), failed(file.close)) == ("EIO", "EIO")
    assert fs.read_bytes("data") == b"kept"


def test_a_dropped_lock_is_released(fs, caplog):
    fs.lock("lock")
    fs.lock("lock", timeout=10).release()
    wait_until(lambda: "nothing refers to the lock" in caplog.text)


def test_a_log_handler_can_use_the_connection(fs, live, monkeypatch):
    class Storing(logging.Handler):
        def emit(self, record):
            if threading.current_thread() is not fs._connected().loop._thread:
                fs.put("log", record.getMessage().encode())

    monkeypatch.setattr(logging.getLogger("tidefs"), "handlers", [Storing()])
    expire(live, fs)
    wait_until(lambda: fs.exists("log") and b"has expired" in fs.read_bytes("log"))


def test_a_finalizer_in_the_thread_of_the_client_must_pass_its_calls_on(fs):
    """Any thread can run ``__del__`` (the Python Language Reference, ``object.__del__``)."""

    class Cycle:
        def __del__(self):
            try:
                fs.put("direct", b"")
            except RuntimeError as error:
                refusals.append(str(error))
            work.put(lambda: fs.put("queued", b""))

    async def collect():
        cycles.clear()
        gc.collect()

    refusals, work, cycles = [], SimpleQueue(), [Cycle()]
    cycles[0].itself = cycles[0]
    fs._connected().loop.run(collect)
    work.get_nowait()()
    assert fs.listdir() == ["queued"]
    assert "SimpleQueue" in refusals[0]


def test_copies_share_a_session_and_close_only_their_own_files(fs):
    def task(_):
        return meta_of(pickle.loads(pickled)).session

    pickled = pickle.dumps(fs)
    with ThreadPoolExecutor(4) as pool:
        assert len(set(pool.map(task, range(100)))) == 1
    with pickle.loads(pickled) as first, first.open("first", "w") as file:
        loop = first._connected().loop
        with pickle.loads(pickled) as second:
            held = second.open("second", "w"), second.lock("lock")
            held[0].write("text")
        assert fs.read_bytes("second") == b"text"
        fs.lock("lock", timeout=0).release()
        file.write("text")
    assert (fs.read_bytes("first"), loop._thread.is_alive()) == (b"text", False)


@pytest.mark.parametrize("module", [tidefs, admin])
def test_asyncio_and_gevent_get_a_remedy(module, live, monkeypatch):
    with pytest.raises(RuntimeError, match=r"asyncio\.to_thread"):
        asyncio.run(module.connect_async(live.directory).__aenter__())
    monkeypatch.setitem(sys.modules, "gevent.monkey", SimpleNamespace(is_module_patched=bool))
    with pytest.raises(RuntimeError, match=r"gevent.*use a mount"):
        module.connect(live.directory)
