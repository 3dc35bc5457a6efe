"""The Python API, fsspec and the file commands across a referral, and during moves."""

import errno
import pickle
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from threading import Event

import fsspec
import pytest
import tidefs
import trio
from tidefs.client.api.async_file import AsyncFile
from tidefs.deploy.api.connect.connecting import connect_to_browse
from tidefs.fs import acl
from tidefs.fs.codec import decode
from tidefs.fs.messages.meta import GetStatus
from tidefs.fs.messages.monitoring import GetSamples, Sample
from tidefs.tests.api.kernel_comparison import CALLS, compare
from tidefs.tests.api.linking import create_volume, link
from tidefs.tests.api.random_calls import ACLS, acting_as
from tidefs.tests.api.urls import address_of
from tidefs.tests.live_cluster import LiveCluster, Stage
from tidefs.tests.mount.posix import failed, write
from tidefs.tests.tiers import seeds
from tidefs.tests.waiting import wait_until

LARGE = bytes(range(256)) * 1_000
NOT_OF_FILES = {"KeepAlive", "GetMember", "Heartbeat", "GetSamples", "GetStatus"}
"""What idle clients and chunkservers send on a timer, and the requests that read the counts."""
as_root = pytest.mark.requires("users")


@pytest.fixture(scope="module")
def other(tmp_path_factory, _clean_machine):
    with closing(Stage(tmp_path_factory.mktemp("other"))) as stage:
        yield LiveCluster(stage.directory / "cluster").start()


@pytest.fixture
def name(root):
    """The name of the test's volume, whose path is ``far``."""
    return f"v{root[1:9]}"


@pytest.fixture
def direct(live, other, root, name):
    """Makes ``far`` a referral. Returns a connection to its volume that bypasses the home."""
    link(live, other, name, f"{root}/far")
    with tidefs.connect(other.directory, volume=name) as fs:
        yield fs


@pytest.fixture
def move(live, root, name):
    """Makes ``far`` a volume of the home. Returns a function that moves it."""
    create_volume(live, name, f"{root}/far")
    return lambda to, *options: live.call(
        "volume", "migrate", live.directory, name, "--to", to.directory, "--leave-history", *options
    )


def tree_of(fs):
    return fs._connected().fs._tree


def requests_to_home(fs):
    """The requests of all clients since the first call, as the home's leader has counted them."""
    _, payload = fs._connected().loop.run(tree_of(fs).vfs.core.meta.exchange, GetSamples())
    samples = [
        one for one in decode(list[Sample], payload) if one.name == "request_duration_seconds"
    ]
    counts = {one.labels["request"]: one.buckets[-1][1] for one in samples}
    return {name: count for name, count in counts.items() if name not in NOT_OF_FILES}


def log_index(fs):
    return fs._connected().loop.run(tree_of(fs).vfs.core.meta.call, GetStatus()).applied_index


def check_that_the_home_is_idle(fs, direct, create):
    """The home logs the directory sizes of the set-up with a delay, which can spoil one batch."""
    cold = requests_to_home(fs)
    create("first")
    warm = requests_to_home(fs)
    assert warm["GetReferral"] == cold.get("GetReferral", 0) + 1
    for batch in 1, 2:
        index = log_index(fs)
        for number in range(1_000):
            create(f"{batch}-{number}")
        assert len(direct.listdir()) == 1 + batch * 1_000
        assert requests_to_home(fs) == warm
        if log_index(fs) == index:
            return
    pytest.fail("the home's log grows")


def test_files_in_every_mode(connect, direct):
    for mode in "nfs", "uncached", "strict", "afs", "coda":
        fs, path = connect(mode=mode), f"far/{mode}"
        with fs.open(mode, "wb") as near, fs.open(path, "wb") as far:
            near.write(b"near")
            far.write(LARGE)
            assert fs.fstat(far).st_ino == fs.stat(path).st_ino
        assert direct.read_bytes(mode) == fs.read_bytes(path) == LARGE
        assert fs.read_bytes(mode) == b"near"
        fs.copy(path, mode)
        assert fs.copy(mode, path).version == fs.stat(path).version
        assert fs.read_bytes(mode) == direct.read_bytes(mode) == LARGE


def test_each_call_acts_in_the_member_cluster(fs, direct):
    watch = fs.watch("far")
    fs.makedirs("far/a/b")
    assert next(watch).path == "far/a"
    version = fs.put("far/a/file", b"old").version
    fs.put("far/a/file", LARGE, if_version=version)
    with pytest.raises(tidefs.ConflictError):
        fs.put("far/a/file", b"", if_version=version)
    assert fs.locations("far/a/file") == direct.locations("a/file")
    with fs.lock("far/lock"):
        assert failed(direct.lock, "lock", timeout=0) == "EAGAIN"
        fs.put("near", b"")
    fs.chmod("far", 0o751)
    assert direct.stat("/").st_mode == fs.lstat("far").st_mode == 0o40751
    assert fs.statvfs("far").f_blocks
    snapshot = fs.create_snapshot("far", "one")
    assert [one.name for one in direct.snapshots("/")] == ["one"]
    assert failed(fs.rmtree, "far") == "EBUSY", "as for any volume"
    assert direct.listdir() == []
    assert fs.read_bytes(f"{snapshot.path}/a/file") == LARGE
    fs.remove_snapshot("far", "one", yes=True)
    assert fs.snapshots("far") == []


def test_paths_across_the_border(live, other, root, name, fs, direct):
    fs.put("near", b"near")
    assert fs.listdir() == ["far", "near"]
    assert not tree_of(fs).clients.opened("strict")
    fs.put("far/file", b"far")
    fs.symlink("/near", "far/absolute")
    fs.symlink("far/file", "into")
    for _ in "cold", "warm":
        assert fs.read_bytes("far/../near") == fs.read_bytes("far/absolute") == b"near"
        assert fs.read_bytes("into") == fs.read_bytes("far/../far/./file") == b"far"
        assert fs.lstat("into").is_symlink()
    for call in fs.rename, fs.link:
        assert failed(call, "near", "far/new") == failed(call, "far/file", "new") == "EXDEV"
    assert failed(fs.rmdir, "far") == failed(fs.rename, "far", "new") == "EBUSY"
    assert failed(fs.mkdir, "far") == "EEXIST"
    assert fs.stat("far/file") == next(fs.scandir("far")).stat()
    assert 1 << 50 < fs.stat("far/file").st_ino < 1 << 53, "beyond the live inodes of the home"

    link(other, live, f"{name}-back", f"/{name}/back")
    assert getattr(errno, failed(fs.listdir, "far/back")) == errno.EOPNOTSUPP

    async def browse():
        async with connect_to_browse(str(live.directory), None, 10) as one:
            await one.listdir(f"{root}/far")

    with pytest.raises(OSError, match="is a referral"):
        trio.run(browse)

    staged = fs.stage("far/staged")
    live.call("volume", "unlink", live.directory, name)
    assert not fs.exists("far/file")
    fs.mkdir("far")
    assert failed(staged.commit) == "ESTALE"
    assert fs.listdir("far") == []


def test_a_root_in_a_member_cluster(live, root, name, direct):
    direct.mkdir("d")
    for options, inside in (
        ({"root": f"{root}/far"}, "/"),
        ({"root": f"{root}/far/d"}, "d"),
        ({"volume": name}, "/"),
        ({"volume": name, "root": "d"}, "d"),
    ):
        with (
            tidefs.connect(live.directory, **options) as fs,
            pickle.loads(pickle.dumps(fs)) as copy,
        ):
            assert fs.put("../../file", b"data").version == copy.stat("file").version
            assert not tree_of(fs).clients.opened("strict")
            direct.remove(f"{inside}/file")


@as_root
@pytest.mark.parametrize("seed", seeds(2, quick=1))
def test_random_calls_like_the_kernel(live, root, direct, tmp_path, seed):
    direct.chmod("/", 0o777)
    with tidefs.connect(live.directory, root=f"{root}/far") as fs:
        assert compare(fs, tmp_path, (seed, CALLS)).count(None) > CALLS // 8


@as_root
def test_a_cached_path_has_current_permissions(fs, connect, direct):
    fs.setxattr("/", acl.ACCESS, ACLS[0])
    fs.chmod("/", 0o777)
    fs.put("far/file", b"")
    with acting_as(1003, 1003):
        assert fs.exists("far/file")
        before = requests_to_home(fs)
        assert fs.exists("far/file")
        assert requests_to_home(fs) == before
    connect().chmod("/", 0o700)
    with acting_as(1003, 1003):
        assert failed(fs.exists, "far/file") == "EACCES"


def test_creates_in_a_member_cluster_cost_the_home_nothing(fs, direct):
    check_that_the_home_is_idle(fs, direct, lambda name: fs.open(f"far/{name}", "xb").close())


@pytest.mark.mount
def test_creates_through_a_mount_cost_the_home_nothing(live, root, url, fs, direct):
    point = live.mount("mnt")
    far = f"{point}{root}/far"
    try:
        check_that_the_home_is_idle(fs, direct, lambda name: write(f"{far}/{name}"))
        assert "same file" in live.call("cp", f"{far}/1-0", f"{url}/far/1-0", check=False).stderr
    finally:
        live.umount(point)


def test_fsspec_and_the_commands(live, other, root, url, name, direct, fsspec_instances):
    tide = fsspec.filesystem("tidefs", source=address_of(live))
    with tide.transaction:
        tide.pipe({f"{root}/near": b"near", f"{root}/far/d/file": b"far"})
        assert direct.listdir("d") == []
    assert tide.find(root) == [f"{root}/far/d/file", f"{root}/near"]
    tide.mv(f"{root}/near", f"{root}/far/moved")
    assert direct.read_bytes("moved") == b"near"
    assert not tide.exists(f"{root}/near")
    assert live.call("ls", f"{url}/far").stdout.split() == ["d", "moved"]
    live.call("cp", "-r", f"{url}/far", f"{url}/copy")
    assert live.call("cat", f"{url}/far/moved", f"{url}/copy/d/file").stdout == "nearfar"
    inside = f"tidefs://{address_of(other)}/{name}/d"
    assert "into itself" in live.call("cp", "-r", f"{url}/far", inside, check=False).stderr
    with tidefs.connect(live.directory) as whole:
        assert failed(whole.rmtree, root) == "EBUSY"
        assert direct.listdir() == []


def test_an_outage_affects_only_its_subtree(live, other, url, connect, direct):
    warm, cold = connect(), connect(connect_timeout=0.5)
    warm.put("far/file", b"data")
    assert warm.read_bytes("far/file") == b"data"
    clusters = tree_of(warm).clusters
    other.down()
    try:
        with pytest.raises(ConnectionError, match="member cluster"):
            cold.exists("far/file")
        assert [one.is_dir() for one in cold.scandir()] == [True]
        assert live.call("ls", "-l", url).stdout.endswith(" far\n")
        wait_until(lambda: clusters.all()[1].clients.trouble)
        file = warm.open("near", "wb")
        file.write(LARGE)
        assert not clusters._obstacle(), "closing would give up on the home"
        warm.close()
        assert cold.read_bytes("near") == LARGE
    finally:
        other.up()
    assert cold.read_bytes("far/file") == b"data"


def test_a_referral_grants_nothing(make_cluster, tmp_path, monkeypatch, fsspec_instances):
    home, far = make_cluster("home"), make_cluster("far")
    for one in home, far:
        one.call("access", "enable", one.directory, "--address", "127.0.0.1")
    link(home, far, "open", "/open")
    link(home, far, "closed", "/closed")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))

    def enrol(cluster, *limits):
        said = cluster.call("access", "add", cluster.directory, "notebook", *limits).stdout
        return tidefs.connect(re.search(r"tidefs mount (\S+)", said)[1], connect_timeout=2)

    with enrol(home, "--trusted") as fs:
        with pytest.raises(PermissionError, match="tidefs access add"):
            fs.exists("open/file")
        with pytest.warns(RuntimeWarning, match="is omitted"):
            fsspec.filesystem("tidefs", source=fs.source).find("/")
        enrol(far, "--volume", "open").close()
        fs.put("open/file", LARGE)
        assert fs.read_bytes("open/file") == LARGE
        with pytest.raises(PermissionError, match="tidefs access add"):
            fs.listdir("closed")
    far.call("access", "remove", far.directory, "notebook")
    with pickle.loads(pickle.dumps(fs)) as copy, pytest.raises(PermissionError, match="access add"):
        copy.listdir("open")


def test_calls_by_path_follow_a_move(live, other, root, name, fs, move, fsspec_instances):
    fs.mkdir("far/d")
    done = Event()

    def save(connection, path):
        count = 0
        while not done.wait(0.02):
            count += 1
            connection.put(f"{path}.new", b"%d" % count)
            connection.rename(f"{path}.new", path)
            assert connection.read_bytes(path) == b"%d" % count
        return b"%d" % count

    tide = fsspec.filesystem("tidefs", source=live.directory, volume=name)
    with (
        tidefs.connect(live.directory, root=f"{root}/far/d") as below,
        ThreadPoolExecutor() as pool,
    ):
        savers = (fs, "far/d/0"), (below, "1"), (tide.connection, "d/2")
        saving = [pool.submit(save, *one) for one in savers]
        try:
            for cluster in other, live:
                pickles = pickle.dumps(tide.connection), pickle.dumps(tide)
                move(cluster)
                type(tide).clear_instance_cache()
                with (
                    pickle.loads(pickles[0]) as copy,
                    pickle.loads(pickles[1]).connection as second,
                ):
                    assert copy.listdir() == second.listdir() == ["d"]
        finally:
            done.set()
        assert [one.result() for one in saving] == [fs.read_bytes(f"far/d/{n}") for n in range(3)]
    tide.connection.close()


def test_what_is_open_during_a_move_is_stale_not_empty(live, other, root, fs, move, monkeypatch):
    monkeypatch.setattr("tidefs.client.api.listings.READDIR_ENTRIES_MAX", 1)
    version = fs.put("far/file", LARGE).version
    fs.mkdir("far/d")
    begun, unread, watch = fs.scandir("far"), fs.scandir("far"), fs.watch("far")
    next(begun)
    with (
        tidefs.connect(live.directory, root=f"{root}/far/d") as below,
        fs.open("far/file", "rb") as file,
    ):
        fs.rename("far/d", "far/renamed")
        move(other, "--force")  # the open file would refuse the move
        assert failed(below.exists, "file") == failed(fs.fstat, file) == "ESTALE"
    assert failed(next, begun) == failed(watch.read) == "ESTALE"
    assert sorted(one.name for one in unread) == ["file", "renamed"]
    with pytest.raises(tidefs.ConflictError):
        fs.put("far/file", b"", if_version=version)


def test_a_forced_move_repeats_only_whole_calls(other, fs, connect, move, monkeypatch):
    fs.put("far/file", LARGE)
    waiting, moved = [], Event()

    def pause(method):
        async def paused(*arguments):
            waiting.append(method)
            await trio.to_thread.run_sync(moved.wait)
            return await method(*arguments)

        monkeypatch.setattr(AsyncFile, method.__name__, paused)

    pause(AsyncFile.write_at)
    pause(AsyncFile.read_at)
    put_async = partial(fs._connected().loop.run, fs._connected().fs.put)
    with ThreadPoolExecutor(8) as pool:
        try:
            read = pool.submit(connect().read_bytes, "far/file")
            whole = [
                pool.submit(fs.put, "far/a", LARGE),
                pool.submit(put_async, "far/b", b"small"),
                pool.submit(fs.copy, "far/file", "far/c"),
            ]
            parts = [pool.submit(put, "far/d", iter([b"1", b"2"])) for put in (fs.put, put_async)]
            wait_until(lambda: len(waiting) == 6)
            move(other, "--force")
        finally:
            moved.set()
    assert [one.result().st_size for one in whole] == [len(LARGE), 5, len(LARGE)]
    assert read.result() == fs.read_bytes("far/a") == fs.read_bytes("far/c") == LARGE
    assert [failed(one.result) for one in parts] == ["ESTALE"] * 2
    assert not fs.exists("far/d")
