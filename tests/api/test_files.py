"""The API within one process: files, atomic writes, locks, modes, bad input, the reference page."""

import asyncio
import errno
import gc
import inspect
import io
import itertools
import os
import pickle
import random
import re
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
import tidefs
import trio
from tidefs.fs.limits import CHUNK_BYTES, MIB, READDIR_ENTRIES_MAX
from tidefs.tests.cancellation import CancelAfter
from tidefs.tests.mount.posix import failed
from tidefs.tests.tidy.packages import ROOT
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.smoke

PAGE = (ROOT / "docs/reference/python-api.md").read_text()
DATA = random.Random(0).randbytes(3 * MIB + 17)


def methods_of(kind):
    return {name for name, _ in inspect.getmembers(kind, callable) if not name.startswith("_")}


def core_of(fs):
    return fs._connected().fs._tree.vfs.core


def test_the_examples_of_the_reference_page(live):
    names = {"source": str(live.directory)}
    examples = re.findall(r"^```python\n(.*?)^```$", PAGE, re.M | re.S)
    assert len(examples) == PAGE.count("```py") > 0
    for example in examples:
        exec(example, names)


def test_both_interfaces_have_the_documented_methods():
    blocking = methods_of(tidefs.FileSystem)
    assert blocking - methods_of(tidefs.AsyncFileSystem) == {"close", "fstat", "fsync"}
    assert blocking >= methods_of(tidefs.AsyncFileSystem)
    assert [name for name in blocking if not re.search(rf"`{name}[`(]", PAGE)] == []
    assert all(getattr(tidefs, name).__name__ == name for name in tidefs.__all__)
    assert inspect.signature(tidefs.connect).parameters == (
        inspect.signature(tidefs.connect_async).parameters
    )


@pytest.mark.parametrize("mode", ["nfs", "strict", "uncached", "afs", "coda"])
def test_random_reads_and_writes_agree_with_memory(connect, mode):
    fs, model, chance = connect(mode=mode), io.BytesIO(), random.Random(mode)
    with fs.open("file", "w+b") as file:
        for _ in range(12):
            at, size = chance.randrange(2 * MIB), chance.choice([1, 5_000, MIB + 1])
            assert file.seek(at) == model.seek(at)
            if chance.random() < 0.5:
                assert file.write(DATA[:size]) == model.write(DATA[:size])
            else:
                assert file.read(size) == model.read(size)
            assert file.seek(0, os.SEEK_END) == model.seek(0, os.SEEK_END)
        assert file.truncate(MIB + 5) == model.truncate(MIB + 5)
        assert fs.stat("file").st_size == MIB + 5
    with fs.open("file", "a") as file:
        file.write("é")
    assert connect().read_bytes("file") == model.getvalue() + "é".encode()


def test_a_stream_shows_own_writes_and_new_versions(fs, connect):
    model = bytearray(DATA * 8)
    connect().put("large", model)

    def write(connection, at, data, *, closes):
        writer = connection.open("large", "r+b", 0)
        writer.seek(at)
        writer.write(data)
        model[at : at + len(data)] = data
        if closes:
            writer.close()
        return writer

    ahead = fs._connected().fs._tree.vfs.core.reader.ahead
    with fs.open("large", "rb", 0) as file:
        for connection, closes in [(fs, True), (connect(), True), (fs, False)]:
            at = file.tell()
            assert file.read(6 * MIB + 1) + file.read(7) == model[at : at + 6 * MIB + 8]
            assert ahead.used_bytes
            with closing(write(connection, file.tell() + 5, b"changed", closes=closes)):
                fs.open("large").close()  # an open finds the new version
                assert file.read(12)[5:] == b"changed"
        at = file.tell()
        assert file.read() == model[at:]
    assert not ahead.shares


def test_a_handle_allows_only_its_own_access(fs, connect):
    with fs.open("file", "wb", 0) as writing, fs.open("file", "rb", 0) as reading:
        for call in (writing.read, lambda: reading.write(b"x"), reading.truncate):
            with pytest.raises(io.UnsupportedOperation):
                call()
    with pytest.raises(ValueError, match="closed file"):
        writing.write(b"x")
    reader = connect(read_only=True)
    for name, *arguments in [("open", "r+"), ("put", b""), ("remove",), ("chmod", 0), ("utime",)]:
        assert failed(getattr(reader, name), "file", *arguments) == "EROFS"
    assert failed(reader.mkdir, "new") == "EROFS"
    assert reader.read_bytes("file") == b""


def test_changes_of_others_are_visible_at_once(fs, connect):
    other = connect()
    assert not fs.exists("d/file")
    other.makedirs("d")
    other.put("d/file", b"one")
    assert fs.read_bytes("d/file") == b"one"
    other.rename("d", "old")
    other.makedirs("d")
    with other.open("d/file", "w") as file:
        file.write("three")
    assert (fs.stat("d/file").st_size, fs.read_bytes("d/file")) == (5, b"three")


def test_the_mode_of_a_directory_applies_unless_one_is_given(fs, connect, live, root):
    fs.makedirs("shared/deep")
    fs.setxattr("shared", "user.tidefs.mode", b"uncached")
    with tidefs.connect(live.directory, root=f"{root}/shared/deep") as below:
        for writer, path, seen in [
            (fs, "shared/deep/file", b"x"),
            (below, "file", b"x"),
            (connect(mode="nfs"), "shared/deep/file", b""),
        ]:
            with writer.open(path, "wb", 0) as file:
                file.write(b"x")
                assert fs.read_bytes("shared/deep/file") == seen


@pytest.mark.mount
@pytest.mark.parametrize("old", [b"small", DATA], ids=["inline", "chunks"])
def test_open_files_of_a_default_connection_and_a_default_mount_agree(fs, live, root, old):
    with (
        open(f"{live.mount(f'mount-{len(old)}')}{root}/file", "w+b", 0) as mounted,
        fs.open("file", "r+b", 0) as connected,
    ):
        model = bytearray()
        for step, data in enumerate([old, b"1", b"2", b"3", b"4", b"5"]):
            writer, reader = (connected, mounted) if step % 2 else (mounted, connected)
            at = len(model) if step < 3 else step
            writer.seek(at)
            writer.write(data)
            model[at : at + len(data)] = data
            reader.seek(0)
            assert reader.read() == model, step
            assert (fs.read_bytes("file"), fs.stat("file").st_size) == (model, len(model))
        with fs.open("file", "rb") as follower:
            assert follower.read(len(model)) == model
            os.pwrite(mounted.fileno(), b"more", len(model))
            assert follower.read(4) == b"more"
        assert fs._connected().fs._tree.clients.opened("strict") is None, "it holds no leases"


def test_a_reader_of_a_replaced_file_reads_the_old_contents(fs, connect):
    fs.put("file", io.BytesIO(DATA))
    with connect().open("file", "rb", 0) as reader:
        fs.put("file", iter([b"new", bytes(MIB)]))
        assert reader.read() == DATA
    assert fs.read_range("file", 0, 3) == b"new"


def test_a_failed_put_changes_nothing(fs):
    def pieces():
        yield DATA
        assert fs.listdir() == ["file"]
        raise FileNotFoundError("of the source")

    before = fs.put("file", b"old")
    with pytest.raises(FileNotFoundError, match=r"^of the source$"):
        fs.put("file", pieces())
    for data in ("text", 5, ["text"], io.StringIO("text")):
        with pytest.raises(TypeError):
            fs.put("file", data)
    assert (fs.listdir(), fs.stat("file")) == (["file"], before)


def test_the_conditions_hold_at_the_commit(fs):
    late = fs.stage("file", if_absent=True)
    version = fs.put("file", b"first", if_absent=True).version
    assert failed(late.commit) == "EEXIST"
    late = fs.stage("file", if_version=version)
    with fs.open("file", "r+b") as file:
        file.write(b"F")
    with pytest.raises(tidefs.ConflictError) as conflict:
        late.commit()
    assert (conflict.value.errno, conflict.value.filename) == (errno.ESTALE, "file")
    with pytest.raises(tidefs.ConflictError, match="does not exist"):
        fs.put("missing", b"", if_version=version)
    assert (fs.listdir(), fs.read_bytes("file")) == (["file"], b"First")


def test_concurrent_conditional_increments_are_not_lost(fs):
    def increment(_):
        while True:
            with fs.open("counter", "rb") as file:
                version, value = fs.fstat(file).version, int(file.read())
            try:
                return fs.put("counter", b"%d" % (value + 1), if_version=version)
            except tidefs.ConflictError:
                continue

    fs.put("counter", b"0")
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(increment, range(24)))
    assert fs.read_bytes("counter") == b"24"


def test_copy_and_locations_of_a_sparse_file(fs):
    with fs.open("sparse", "wb") as file:
        file.write(DATA)
        file.seek(3 * CHUNK_BYTES)
        file.write(DATA)
    fs.copy("sparse", "copy")
    assert fs.read_range("copy", 3 * CHUNK_BYTES - 1) == b"\0" + DATA
    here = (socket.gethostname(),)
    assert [(one.offset, one.length, one.hosts) for one in fs.locations("copy", 5)] == [
        (5, CHUNK_BYTES - 5, here),
        (CHUNK_BYTES, 2 * CHUNK_BYTES, ()),
        (3 * CHUNK_BYTES, len(DATA), here),
    ]
    fs.put("small", b"abc")
    assert (fs.locations("small"), fs.locations("small", 3)) == ([(0, 3, ())], [])


def test_rmtree_and_makedirs(fs):
    fs.makedirs("kept/deep/")
    fs.makedirs("gone/a/../b/c")
    fs.put("gone/b/file", b"")
    fs.symlink("/kept", "gone/a/link")
    fs.makedirs("gone/a/link", exist_ok=True)
    assert failed(fs.makedirs, "kept") == "EEXIST"
    assert failed(fs.makedirs, "gone/b/file", exist_ok=True) == "EEXIST"
    assert failed(fs.makedirs, "gone/b/file/x") == "ENOTDIR"
    assert (failed(fs.rmtree, "gone/a/link"), failed(fs.rmtree, "/")) == ("ENOTDIR", "EBUSY")
    fs.rmtree("gone")
    assert (fs.listdir(), fs.listdir("kept")) == (["kept"], ["deep"])


@pytest.mark.full
def test_visiting_a_large_directory_retains_nothing(fs, connect):
    names = [f"{number}" for number in range(READDIR_ENTRIES_MAX + 50)]
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(connect().mkdir, names))
    seen = []
    for entry in fs.scandir():
        assert fs.stat(entry) == entry.stat()
        seen.append(entry.name)
    assert sorted(seen) == sorted(names)
    assert len(core_of(fs).metadata.attributes.recent(100)) == 1
    for entry in fs.scandir():  # a renamed entry moves to the end of the listing
        fs.rename(entry, f"{entry.name}+")
    assert sorted(fs.listdir()) == sorted(f"{name}+" for name in names)


def test_locks_exclude_threads_and_order_their_tokens(fs, connect):
    def increment(connection):
        with connection.lock("counter") as lock, connection.open("counter", "r+b") as file:
            value = int(file.read() or 0)
            file.seek(0)
            file.write(b"%d" % (value + 1))
        return value, lock.token

    with ThreadPoolExecutor(4) as pool:
        values, tokens = zip(*sorted(pool.map(increment, [fs, connect()] * 8)), strict=True)
    assert (list(values), list(tokens)) == (list(range(16)), sorted(set(tokens)))


def test_shared_and_range_locks(fs):
    with fs.lock("file", shared=True), fs.lock("file", shared=True, timeout=0):
        assert failed(fs.lock, "file", timeout=0.05) == "ETIMEDOUT"
    with fs.lock("file", byte_range=(0, 10)), fs.lock("file", byte_range=(10, 0), timeout=0):
        fs.read_bytes("file")  # unlike close(2), this releases no lock
        assert failed(fs.lock, "file", byte_range=(9, 1), timeout=0) == "EAGAIN"
    fs.lock("file", timeout=0).release()
    assert failed(fs.lock, "missing", create=False) == "ENOENT"


def test_a_waiter_locks_the_file_that_has_replaced_its_own(fs):
    with ThreadPoolExecutor(1) as pool:
        with fs.lock("file"):
            waiter = pool.submit(fs.lock, "file")
            wait_until(core_of(fs).locks.manager.wanted)
            fs.put("file", b"")
        with waiter.result():
            assert failed(fs.lock, "file", timeout=0) == "EAGAIN"


def test_watch(fs):
    watch = fs.watch()
    assert watch.read(0) == watch.read(0.01) == []
    fs.put("file", b"one")
    fs.put("file", b"two")
    fs.mkdir("end")
    events = list(iter(lambda: next(watch)[:2], ("create", "/end")))
    assert [one for one in events if one[0] != "close-write"] == [("create", "/file")] * 2
    with pytest.raises(ValueError, match="cursor"):
        fs.watch(since="nonsense")


def test_files_in_garbage_cycles_are_flushed_by_any_thread(fs):
    async def collect():
        gc.collect()

    gc.disable()
    try:
        for name, collector in [
            ("a", gc.collect),
            ("b", lambda: fs._connected().loop.run(collect)),
        ]:
            cycle = [fs.open(name, "w")]
            cycle[0].write("text")
            cycle.append(cycle)
            del cycle
            collector()
            wait_until(lambda name=name: fs.read_bytes(name) == b"text")
    finally:
        gc.enable()


def test_closing_or_dropping_a_connection_ends_its_thread(fs, connect, monkeypatch):
    monkeypatch.setattr("tidefs.client.api.connection.API_LINGER_MS", 1)
    other = connect()
    file, lock, staged = other.open("file", "w"), other.lock("file"), other.stage("staged")
    file.write("text")
    other.close()
    assert (fs.read_bytes("file"), fs.listdir(), file.closed) == (b"text", ["file"], True)
    fs.lock("file", timeout=0).release()
    lock.release()
    for call in (other.listdir, staged.commit):
        with pytest.raises(ValueError, match="closed"):
            call()
    dropped = pickle.loads(pickle.dumps(fs))
    file = dropped.open("file")
    thread = dropped._connected().loop._thread
    del dropped
    assert file.read() == "text"
    del file
    thread.join()


def test_inside_asyncio(fs, live):
    async def main():
        with tidefs.connect(live.directory) as other:
            return other.exists("/"), await asyncio.to_thread(fs.listdir)

    assert asyncio.run(main()) == (True, [])


def test_a_cancelled_trio_program_flushes_and_its_run_is_unchanged(fs, live, root):
    async def pieces():
        yield b"a"
        yield b"b"

    async def main():
        manager = trio._core._run.GLOBAL_RUN_CONTEXT.runner.io_manager
        epoll = manager._epoll
        with trio.CancelScope() as scope:
            async with tidefs.connect_async(live.directory, root=root) as other:
                await other.put("pieces", pieces())
                await other.put("copy", await other.open("pieces"))
                await (await other.open("left", "wb")).write(DATA)
                scope.cancel()
                await trio.sleep_forever()
        assert manager._epoll is epoll
        with pytest.raises(FileNotFoundError):  # not in a group
            async with tidefs.connect_async(live.directory) as other:
                await other.stat("missing")

    trio.run(main)
    assert (fs.read_bytes("left"), fs.read_bytes("copy")) == (DATA, b"ab")


def test_a_cancellation_at_any_step_ends_a_connection(fs, live, root):
    async def read(scope):
        with scope:
            async with tidefs.connect_async(live.directory, root=root) as other:
                return await other.read_bytes("file")
        return None

    fs.put("file", b"data")
    for steps in itertools.count(1):
        canceller = CancelAfter(steps)
        data = trio.run(read, canceller.scope, instruments=[canceller])
        if not canceller.scope.cancel_called:
            break
        assert data == (None if canceller.scope.cancelled_caught else b"data")
    assert data == b"data"


def test_errors_name_their_paths(fs):
    with pytest.raises(FileNotFoundError) as missing:
        fs.rename(b"a", destination="b")
    assert str(missing.value) == "[Errno 2] No such file or directory: b'a' -> 'b'"
    fs.create_snapshot("/", "one")
    assert failed(fs.put, ".snapshots/one/file", b"") == "EROFS"
    assert failed(fs.create_snapshot, "/", "one") == "EEXIST"
    assert failed(fs.create_snapshot, "/", "a/b") == "EINVAL"
    assert failed(fs.remove_snapshot, "/", "two") == "ENOENT"


@pytest.mark.full
def test_bad_arguments_change_nothing(fs):
    fs.put("file", b"old")
    for kind, call in [
        *[(ValueError, lambda m=mode: fs.open("file", m)) for mode in ("", "rw", "wbt", "ww", "U")],
        (ValueError, lambda: fs.open("file", "wb", encoding="utf-8")),
        (ValueError, lambda: fs.open("file", "w", 0)),
        (ValueError, lambda: fs.open("file", "w", newline="x")),
        (LookupError, lambda: fs.open("file", "w", encoding="nonsense")),
        (TypeError, lambda: fs.open("file", "w", buffering="1")),
        (ValueError, lambda: fs.stat("a\0b")),
        (TypeError, lambda: fs.stat(0)),
        (ValueError, lambda: fs.put("file", b"", if_version="1")),
        (ValueError, lambda: fs.lock("file", timeout=-1)),
        (ValueError, lambda: fs.lock("file", byte_range=(-1, 1))),
        (TypeError, lambda: fs.lock("file", byte_range=(0.5, 1))),
        (TypeError, lambda: fs.chown("file", "root", -1)),
        (OSError, lambda: fs.chown("file", 1 << 70, -1)),
        (OSError, lambda: fs.read_range("file", -1)),
        (OSError, lambda: fs.truncate("file", 1 << 70)),
        (TypeError, lambda: fs.fstat(io.BytesIO())),
    ]:
        with pytest.raises(kind):
            call()
    assert fs.read_bytes("file") == b"old"


@pytest.mark.parametrize(
    ("source", "options"),
    [
        *[(text, {}) for text in ("", "tidefs://", "tidefs:///a", "tidefs://localhost/a")],
        *[(text, {}) for text in ("localhost:99999", "s3://bucket/a", "a\0b")],
        ("tidefs://localhost:1/a", {"root": "b"}),
        ("localhost:1", {"mode": "fast"}),
        ("localhost:1", {"timeout": 0}),
        ("localhost:1", {"token": "short"}),
    ],
)
def test_bad_sources(source, options):
    with pytest.raises(ValueError, match=r"\w"):
        tidefs.connect(source, **options)


def test_urls_and_unreachable_clusters(fs, live, root):
    fs.put("file", b"")
    (server,) = (one for one in live.status()["servers"] if one["role"] == "metaserver")
    address = server["addresses"][-1].removeprefix("tcp:")
    with tidefs.connect(f"tidefs://{address}{root}") as by_url:
        assert by_url.listdir("..") == ["file"]
    assert failed(tidefs.connect, f"tidefs://{address}/missing") == "ENOENT"
    assert failed(tidefs.connect, address, root=f"{root}/file") == "ENOTDIR"
    with pytest.raises(FileNotFoundError, match="there are: root"):
        tidefs.connect(address, volume="missing")
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        with pytest.raises(ConnectionError, match=r"Connection refused.*tidefs status"):
            tidefs.connect(f"127.0.0.1:{unused.getsockname()[1]}", connect_timeout=0.3)
