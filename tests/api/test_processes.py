"""The API beside other processes: exit, kill, stop, fork, Ctrl-C, mounts and failing servers."""

import fcntl
import gzip
import os
import signal
import subprocess
import sys
import textwrap
import zipfile
from contextlib import contextmanager

import pytest
import tidefs
from tidefs import admin
from tidefs.fs.limits import MIB
from tidefs.tests.mount.posix import failed
from tidefs.tests.waiting import wait_until

CLUSTER = {"session_lease": "5s"}
PRELUDE = """
import os, signal, sys, tidefs
def say(*words): print(*words, flush=True)
fs = tidefs.connect(sys.argv[1], root=sys.argv[2], timeout=TIMEOUT)
"""


@pytest.fixture
def start(live, root):
    """Run a program that has ``fs``, and return its process."""
    children = []

    def start_one(program, timeout=60, where=(live.directory, root)):
        text = PRELUDE.replace("TIMEOUT", str(timeout)) + textwrap.dedent(program)
        command = [sys.executable, "-c", text, *where]
        pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        children.append(subprocess.Popen(command, text=True, **pipes))
        return children[-1]

    yield start_one
    for child in children:
        with child:
            child.kill()


def said(child):
    line = child.stdout.readline()
    assert line, child.stderr.read()
    return line.strip()


@contextmanager
def stopped(*pids):
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def test_import_is_lazy_and_connect_changes_no_setting(live):
    program = """
        import gc, logging, os, resource, signal, sys, tidefs
        loaded = {name for name in sys.modules if name.startswith(("tidefs.", "trio"))}
        assert not loaded, loaded
        def settings():
            handlers = [signal.getsignal(one) for one in signal.valid_signals()]
            loggers = [(at.level, at.handlers[:]) for at in map(logging.getLogger, ("", "tidefs"))]
            limit = resource.getrlimit(resource.RLIMIT_NOFILE)
            return handlers, loggers, limit, gc.get_threshold(), signal.set_wakeup_fd(-1)
        resource.setrlimit(resource.RLIMIT_NOFILE, (256, 512))
        before, descriptors = settings(), os.listdir("/proc/self/fd")
        with tidefs.connect(sys.argv[1]) as fs:
            fs.put("/settings", bytes(100_000))
            assert settings() == before
        assert os.listdir("/proc/self/fd") == descriptors
    """
    subprocess.run([sys.executable, "-c", textwrap.dedent(program), live.directory], check=True)


def test_an_exit_flushes_open_files(fs, start):
    child = start("""
        import gzip, io
        text, wrapped = fs.open("text", "w"), io.TextIOWrapper(fs.open("wrapped", "wb"))
        packed = gzip.open(fs.open("packed", "wb"), "wt")
        staged, lock = fs.stage("staged"), fs.lock("text")
        for file in (text, wrapped, packed):
            file.write("last words")
        staged.write(b"never")
    """)
    assert (*child.communicate(), child.returncode) == ("", "", 0)
    assert fs.read_bytes("text") == fs.read_bytes("wrapped") == b"last words"
    assert gzip.decompress(fs.read_bytes("packed")) == b"last words"
    assert not fs.exists("staged")
    fs.lock("text", timeout=0).release()


UNCLOSED = """
import fsspec, gzip, multiprocessing, threading, zipfile
tide, root = fsspec.filesystem("tidefs", source=sys.argv[1]), sys.argv[2]
def endless(began):
    with tide.open(f"{root}/daemon", "wb"):
        began.set()
        threading.Event().wait()
def work(divisor):
    global text, packed, closed, archive
    text, packed = tide.open(f"{root}/text", "w"), gzip.open(tide.open(f"{root}/gz", "wb"), "wt")
    text.write("whole"), packed.write("whole")
    closed = fsspec.filesystem("zip", mode="w", fo=tide.open(f"{root}/closed", "wb"))
    closed.pipe("member", b"whole")
    closed.close()
    archive = zipfile.ZipFile(tide.open(f"{root}/open", "wb"), "w")
    archive.writestr("member", b"whole")
    threading.Thread(target=endless, args=[began := threading.Event()], daemon=True).start()
    began.wait()
    1 / divisor
"""


@pytest.mark.parametrize("succeeds", [True, False])
@pytest.mark.parametrize(
    "call",
    ["work(%d)", "multiprocessing.get_context('fork').Process(None, work, '', [%d]).start()"],
)
def test_unclosed_files_appear_if_the_program_succeeds(call, succeeds, fs, start):
    errors = start(UNCLOSED + call % succeeds).communicate()[1]
    assert errors.count("was never closed") == (1 if succeeds else 5), errors
    assert len(fs.listdir()) == 4 * succeeds
    if succeeds:
        assert "Traceback" not in errors
        assert fs.read_bytes("text") == gzip.decompress(fs.read_bytes("gz")) == b"whole"
        for name in ("closed", "open"):
            with fs.open(name, "rb") as file:
                assert zipfile.ZipFile(file).read("member") == b"whole"


@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_a_failed_worker_publishes_no_unclosed_file(method, fs, url, tmp_path):
    fs.put("file", b"old")
    (script := tmp_path / "program.py").write_text(
        textwrap.dedent(f"""
        import fsspec, multiprocessing
        def work():
            global file
            tide, path = fsspec.url_to_fs("{url}/file")
            file = tide.open(path, "wb")
            file.write(b"a part")
            1 / 0
        if __name__ == "__main__":
            multiprocessing.get_context("{method}").Process(target=work).start()
    """)
    )
    done = subprocess.run([sys.executable, script], capture_output=True, text=True, check=True)
    assert "ZeroDivisionError" in done.stderr
    assert fs.read_bytes("file") == b"old"


def test_an_error_within_pandas_or_pyarrow_leaves_the_old_file(fs, url, start):
    fs.put("file", b"old")
    child = start(f"""
        import contextlib, fsspec, pandas, pyarrow.parquet
        class Bad:
            __str__ = __reduce__ = lambda self: 1 / 0
        frame, url = pandas.DataFrame([1, Bad()]), "{url}/file"
        tide, path = fsspec.url_to_fs(url)
        def parquet(_):
            with pyarrow.parquet.ParquetWriter(path, pyarrow.schema([]), filesystem=tide):
                1 / 0
        for write in (frame.to_csv, frame.to_pickle, parquet):
            with contextlib.suppress(ZeroDivisionError):
                write(url)
    """)
    errors = child.communicate()[1]
    assert (errors.count("discarded"), child.returncode) == (3, 0), errors
    assert fs.read_bytes("file") == b"old"


def test_a_kill_loses_no_closed_file_and_leaves_no_partial_one(fs, start):
    fs.put("replaced", b"old")
    child = start("""
        staged = fs.stage("replaced")
        staged.write(bytes(20 << 20))
        modes = ("nfs", "afs", "strict")
        others = [tidefs.connect(sys.argv[1], root=sys.argv[2], mode=mode) for mode in modes]
        for mode, other in zip(modes, others):
            for size in (100_000, 10):
                with other.open(f"{mode}-{size}", "wb") as file:
                    file.write(b"x" * size)
        os.kill(os.getpid(), signal.SIGKILL)
    """)
    assert child.wait() == -signal.SIGKILL
    names = fs.listdir()
    assert (len(names), fs.read_bytes("replaced")) == (7, b"old")
    for name in names[1:]:
        assert fs.read_bytes(name) == b"x" * int(name.partition("-")[2])


def test_a_stopped_process_delays_nobody_and_continues(make_cluster, start):
    directory = make_cluster(session_lease="600s").directory
    child = start(
        """
        fs.makedirs("d")
        with fs.open("d/file", "ab") as file:
            file.write(b"one")
        fs.read_bytes("d/file")
        file, lock = fs.open("dirty", "wb", 0), fs.lock("lock")
        file.write(bytes(100_000))
        say("ready")
        input()
        file.close()
        lock.release()
        say(fs.read_bytes("e/file").decode())
    """,
        where=(directory, "/"),
    )
    assert said(child) == "ready"
    with stopped(child.pid), tidefs.connect(directory) as fs:
        with fs.open("d/file", "ab") as file:
            file.write(b"two")
        fs.rename("d", "e")
        fs.truncate("e/file", 4)
        fs.chmod("dirty", 0o600)
        fs.create_snapshot("/", "meanwhile")
    assert child.communicate("\n")[0] == "onet\n"


def test_a_process_continues_after_its_session_has_expired(fs, start):
    child = start(
        """
        file, staged = fs.open("dirty", "wb", 0), fs.stage("staged")
        file.write(b"x" * 100_000)
        staged.write(b"x" * (20 << 20))
        fs.fstat(staged)
        lock = fs.lock("lock")
        say(lock.token)
        input()
        try:
            lock.check()
        except OSError as error:
            say(error.errno)
        file.close()
        del lock
        staged.commit()
        say(fs.read_bytes("news").decode())
    """
    )
    token = int(said(child))
    with stopped(child.pid), fs.lock("lock") as lock:
        assert lock.token > token
        fs.put("news", b"fresh")
    assert child.communicate("\n")[0].split() == ["5", "fresh"]
    assert fs.read_bytes("dirty") == b"x" * 100_000
    assert fs.read_bytes("staged") == b"x" * (20 * MIB)


def test_a_forked_child_leaves_the_parent_alone(fs, start):
    child = start("""
        import gc
        file, lock = fs.open("file", "a"), fs.lock("lock")
        file.write("once")
        session = fs._connected().fs._tree.vfs.core.meta.session
        if not (pid := os.fork()):
            assert file.closed
            lock.release()
            try:
                fs.lock("lock", timeout=0)
            except BlockingIOError:
                fs.put("child", bytes(100_000))
            left = fs.open("left", "w")
            left.write("flushed")
            del file, lock
            gc.collect()
            sys.exit()
        assert os.waitpid(pid, 0)[1] == 0
        lock.check()
        meta = fs._connected().fs._tree.vfs.core.meta
        assert (meta.session, meta.generations.epoch) == (session, 1), "the connection never broke"
        file.close()
    """)
    assert (child.communicate()[1].count("Traceback"), child.returncode) == (0, 0)
    assert (fs.read_bytes("file"), fs.read_bytes("left")) == (b"once", b"flushed")
    assert fs.stat("child").st_size == 100_000


def test_ctrl_c_interrupts_a_wait(fs, live, start):
    with fs.lock("lock"):
        child = start("""
            try:
                fs.lock("lock")
            except KeyboardInterrupt:
                say(fs.listdir())
            input()
        """)
        wait_until(lambda: "waiting" in live.call("locks", live.directory).stdout)
        child.send_signal(signal.SIGINT)
        assert said(child) == "['lock']"
    fs.lock("lock", timeout=0).release()


def test_calls_time_out_and_an_exit_ends_while_the_servers_hang(connect, live, start):
    fs = connect(timeout=3)
    child = start(
        """
        file = fs.open("file", "w")
        file.write("lost")
        say("ready")
        input()
    """,
        timeout=None,
    )
    assert said(child) == "ready"
    with stopped(*live.pids().values()):
        with pytest.raises(TimeoutError, match=r"within \d+ ms: .*tidefs status"):
            fs.exists("file")
        error = child.communicate("\n")[1]
        assert "are lost" in error
        assert "/file', and see `tidefs salvage`" in error
    wait_until(lambda: not failed(fs.exists, "file"))


@pytest.mark.parametrize("mode", [None, "strict", "afs"])
def test_an_exit_without_servers_saves_and_names_each_file(
    mode, live, start, tmp_path, monkeypatch
):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    child = start(f"""
        import gzip
        fs = tidefs.connect(sys.argv[1], root=sys.argv[2], timeout=None, mode={mode!r})
        files = [fs.open("first", "w"), fs.open("second", "w"), fs.open("log", "a")]
        files.append(gzip.open(fs.open("packed", "wb"), "wt"))
        for file in files:
            file.write("precious")
        say("ready")
        input()
    """)
    assert said(child) == "ready"
    with stopped(*live.pids().values()):
        error = child.communicate("\n")[1]
    (cache,) = tmp_path.glob("tidefs/+connections/*")
    live.call("salvage", str(cache), str(tmp_path / "rescued"))
    saved = {path.name: path.read_bytes() for path in tmp_path.glob("rescued/*/*/*")}
    saved["packed"] = gzip.decompress(saved.get("packed", b""))
    assert saved == dict.fromkeys(["first", "second", "log", "packed"], b"precious")
    assert all(f"/{name}'" in error.partition("at exit")[2] for name in saved), error


def test_streaming_takes_bounded_memory(start):
    child = start("""
        import resource
        piece = os.urandom(1 << 20)
        fs.put("large", (piece for _ in range(320)))
        with fs.open("large", "rb") as file:
            assert all(one == piece for one in iter(lambda: file.read(1 << 20), b""))
        fs.truncate("large", 0)
        say(open("/proc/self/status").read().partition("VmHWM:")[2].split()[0])
    """)
    assert int(said(child)) * 1024 < 250 * MIB


def test_put_honours_volumes_quotas_and_the_trash(live):
    live.call("volume", "create", live.directory, "small", "--quota", "1MiB", "--mode", "uncached")
    with tidefs.connect(live.directory, volume="small") as fs:
        assert fs.getxattr("/", "user.tidefs.mode") == b"uncached"
        fs.put("file", b"old")
        fs.put("file", b"new")
        assert failed(fs.put, "file", bytes(3 * MIB)) == "EDQUOT"
        assert (fs.listdir("/.."), fs.read_bytes("file")) == (["file"], b"new")
        (hour,) = fs.scandir(".trash")
        assert fs.listdir(hour) == ["file"]
        fs.rename(f"{hour.path}/file", "restored")
        assert fs.read_bytes("restored") == b"old"


def test_the_size_after_a_refused_write_is_that_of_the_stored_data(live):
    live.call("volume", "create", live.directory, "tight", "--quota", "1MiB")
    with tidefs.connect(live.directory) as fs:
        with pytest.raises(OSError, match="quota"), fs.open("tight/file", "wb") as file:
            file.write(bytes(3 * MIB))
        assert fs.stat("tight/file").st_size == len(fs.read_bytes("tight/file")) <= MIB
        fs.remove("tight/file")
        fs.put("tight/retry", bytes(900_000))
        with pytest.raises(OSError, match="different volumes: copy"):
            fs.rename("tight/retry", "retry")


def test_mistaken_arguments_name_their_remedy(fs, url, live, tmp_path):
    with pytest.raises(ValueError, match="a URL is not a path"):
        fs.makedirs(f"{url}/below")
    with pytest.raises(ValueError, match="`version` of a Stat"):
        fs.put("file", b"", if_version=fs.stat("/"))
    (tmp_path / "other").touch()
    with pytest.raises(FileNotFoundError, match="a mount point or host:port"):
        tidefs.connect(tmp_path)
    with pytest.raises(ValueError, match="list of session ids"):
        admin.evict_clients(live.directory, "12", force=True)
    assert fs.listdir() == []


@pytest.mark.mount
def test_beside_a_mount(fs, live, root):
    point = live.mount()
    try:
        path = point / root[1:] / "file"
        path.write_bytes(b"buffered by the mount")
        version = fs.stat("file").version
        assert path.read_bytes() == fs.read_bytes("file")
        path.write_bytes(b"changed")
        assert failed(fs.put, "file", b"", if_version=version) == "ESTALE"
        found = fs.put("file", b"replaced")
        assert (path.read_bytes(), path.stat().st_ino) == (b"replaced", found.st_ino)
        with path.open("r+b") as file:
            with fs.lock("file") as lock, fs.lock("file", byte_range=(0, 4)):
                assert failed(fcntl.flock, file, fcntl.LOCK_SH | fcntl.LOCK_NB) == "EAGAIN"
                assert failed(fcntl.lockf, file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, 3) == "EAGAIN"
            fcntl.flock(file, fcntl.LOCK_EX)
            assert int(os.getxattr(path, "user.tidefs.fence")) > lock.token
            assert failed(fs.lock, "file", timeout=0) == "EAGAIN"
        with tidefs.connect(point) as by_point:
            assert by_point.cluster_id == fs.cluster_id
    finally:
        live.umount(point)


def test_a_staged_file_and_a_lock_survive_a_failover(make_cluster):
    group = make_cluster(metaservers=3)
    with tidefs.connect(group.directory) as fs:
        version = fs.put("file", b"old").version
        with fs.lock("lock") as lock, fs.stage("file", if_version=version) as staged:
            staged.write(b"x" * (3 * MIB))
            os.kill(group.leader(), signal.SIGKILL)
            lock.check()
        assert fs.read_bytes("file") == b"x" * (3 * MIB)
    group.down()
    with pytest.raises(ConnectionError, match="tidefs up"):
        tidefs.connect(group.directory)
