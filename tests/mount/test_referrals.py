"""Real mounts follow referrals to a member cluster."""

import errno
import fcntl
import json
import os
import re
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import count

import pytest
from tidefs.client.fuse.mountinfo import mount_at
from tidefs.client.modes import MODES
from tidefs.client.mount.status_file import status_of
from tidefs.client.wholefile.cache_dir import all_directories, has_lost_changes
from tidefs.fs import linux
from tidefs.tests.capabilities import require
from tidefs.tests.live_cluster import TIDEFS, LiveCluster, Stage
from tidefs.tests.mount.standing import link
from tidefs.tests.mount.watching import Watcher, stats, until_reported
from tidefs.tests.tiers import full
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.mount

LARGE = bytes(range(256)) * 300
NAMES = (f"n{number}" for number in count())


@pytest.fixture(scope="module")
def clusters(tmp_path_factory, _clean_machine):
    stage = Stage(tmp_path_factory.mktemp("referrals"))
    yield [LiveCluster(stage.directory / name).start() for name in ("home", "member")]
    stage.close()


@pytest.fixture
def home(clusters):
    return clusters[0]


@pytest.fixture
def member(clusters):
    return clusters[1]


@pytest.fixture
def name(home, member):
    """A volume of the member cluster, which has this path in both clusters."""
    link(home, member, name := next(NAMES))
    return name


@pytest.fixture
def mount(home):
    points = []

    def mount(*options, of=home):
        points.append(of.mount(next(NAMES), *options))
        return points[-1]

    yield mount
    for point in points:
        if mount_at(str(point)):
            home.umount(point)


@contextmanager
def stopped(cluster):
    leader = cluster.leader()
    os.kill(leader, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(leader, signal.SIGCONT)


def errno_of(call, *arguments):
    try:
        call(*arguments)
    except OSError as error:
        return error.errno
    return 0


def mode_of(path):
    return os.getxattr(path, "user.tidefs.mode").decode()


def address_of(cluster):
    [leader] = [one for one in cluster.status()["servers"] if one["state"] == "leader"]
    return next(one for one in leader["addresses"] if "tcp:" in one).removeprefix("tcp:")


def trouble_of(point):
    return status_of(mount_at(str(point))).member_trouble


def use_parent(point, name):
    listed = subprocess.run(["ls", "-ld", point / name], capture_output=True, check=True)
    assert (listed.stdout[:1], listed.stderr) == (b"d", b"")
    assert name in os.listdir(point)
    (point / "new").touch()
    (point / "new").rename(point / next(NAMES))


@pytest.mark.smoke
@pytest.mark.parametrize("mode", [one if one == "strict" else full(one) for one in MODES])
def test_a_running_mount_follows_a_new_referral(home, member, mount, mode):
    point, name = mount("--mode", mode), next(NAMES)
    link(home, member, name, "--mode", "uncached")
    inner, outer = point / name / "file", point / f"{name}-file"
    inner.write_bytes(LARGE)
    outer.touch()
    assert mode_of(inner) == mode.replace("coda", "afs")
    assert errno_of(os.rename, inner, outer) == errno.EXDEV
    assert errno_of(os.link, outer, inner.with_name("link")) == errno.EXDEV
    with inner.open("rb") as source, outer.open("wb") as target:
        assert linux.copy_file_range(source.fileno(), target.fileno(), len(LARGE), 0, 0) == len(
            LARGE
        )
    assert outer.read_bytes() == LARGE
    assert stats(point)["round_trips"]["GetReferral"] == 1
    home.call("volume", "unlink", home.directory, name)
    wait_until(lambda: name not in os.listdir(point) and not inner.exists())
    assert "file" in member.call("ls", f"tidefs://{address_of(member)}/{name}").stdout


def test_inode_numbers_are_unique_although_both_roots_are_inode_1(make_cluster):
    home, member = make_cluster("home"), make_cluster("member")
    to = "--to", member.directory, "--member-volume", "root"
    home.call("volume", "link", home.directory, "all", *to)
    point = home.mount()
    for top in (point, point / "all"):
        for name in "abc":
            (top / name).write_text(str(top))
        home.call("snapshot", "create", top, "s")
    tops = [point / one for one in ("", "all", ".snapshots/s", "all/.snapshots/s")]
    entries = [entry for top in tops for entry in os.scandir(top)]
    numbers = [point.stat().st_ino, *(entry.stat().st_ino for entry in entries)]
    assert numbers[1:] == [entry.inode() for entry in entries]
    assert len({*numbers}) == len(numbers) == 15
    assert max(numbers) < 2**53
    assert (point / "all/.snapshots/s/a").read_text() == str(point / "all")


def test_the_mode_is_that_of_the_volume_or_inherited(home, member, name, mount):
    link(home, member, other := next(NAMES), "--mode", "coda")
    link(member, home, back := next(NAMES))
    member.call("volume", "mount", member.directory, back, f"/{name}/back")
    point = mount()
    assert (mode_of(point / name), mode_of(point / other)) == ("strict", "afs")
    for path, mode in ((point / name / "inner", "nfs"), (point / other, "uncached")):
        path.mkdir(exist_ok=True)
        os.setxattr(path, "user.tidefs.mode", mode.encode())
        wait_until(lambda path=path, mode=mode: mode_of(path) == mode)
    assert errno_of(os.listdir, point / name / "back") == errno.EOPNOTSUPP


@pytest.mark.parametrize("mode", ["strict", "nfs", "afs"])
def test_a_silent_member_cluster_blocks_only_its_subtree(home, member, name, mount, mode):
    warm, cold, idle = (mount("--mode", mode) for _ in range(3))
    soft = mount("--mode", mode, "-o", "soft,timeout=1s")
    (warm / name / "file").write_text("text")
    assert (idle / name / "file").read_text() == "text"
    with ThreadPoolExecutor() as pool, stopped(member):
        listing = pool.submit(os.listdir, cold / name)
        reading = pool.submit((cold / name / "file").read_text)
        assert errno_of(os.listdir, soft / name) == errno.ETIMEDOUT
        for point in (cold, warm):
            wait_until(lambda point=point: "does not answer" in trouble_of(point))
            use_parent(point, name)
        with (cold / "lock").open("w") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
        home.call("mount", home.directory, warm, "--takeover")
        home.call("mount", home.directory, soft, "--takeover")
        home.umount(idle)
        assert (listing.done(), reading.done()) == (False, False)
    assert (listing.result(), reading.result()) == (["file"], "text")
    for point in (warm, soft):
        wait_until(lambda point=point: not errno_of((point / name / "file").read_text))
        wait_until(lambda point=point: not trouble_of(point))


def test_unlinking_ends_the_calls_that_wait_for_a_lost_member(home, member, name, mount):
    link(home, member, other := next(NAMES))
    point, cold, there = mount(), mount(), mount(of=member)
    for top in (name, other):
        (there / top / "inner").mkdir()
        assert (point / top / "inner").is_dir()
    with ThreadPoolExecutor() as pool, stopped(member):
        ending = [
            pool.submit(errno_of, os.listdir, cold / name),
            pool.submit(errno_of, os.mkdir, point / name / "inner" / "new"),
        ]
        staying = pool.submit(errno_of, os.mkdir, point / other / "inner" / "new")
        for one in (point, cold):
            wait_until(lambda one=one: "does not answer" in trouble_of(one))
        assert not any(one.done() for one in ending)
        home.call("volume", "unlink", home.directory, name)
        wait_until(lambda: all(one.done() for one in ending))
        assert {one.result() for one in ending} <= {errno.ENOENT, errno.ESTALE}
        assert not staying.done()
    assert staying.result() == 0


@pytest.mark.requires("users")
def test_a_guess_admits_nobody(member, name, mount):
    there, point = mount(of=member) / name, mount("-o", "allow_other")
    (there / "secret").write_text("secret")
    there.chmod(0o700)
    with stopped(member):
        command = ["cat", f"{name}/secret"]
        cat = subprocess.Popen(command, cwd=point, user="nobody", stderr=subprocess.PIPE)
        wait_until(lambda: stats(point)["operations"].get("lookup", 0) > 1)
    assert b"Permission denied" in cat.communicate()[1]


def test_work_in_a_member_cluster_continues_without_the_home(home, name, mount):
    point = mount()
    directory = os.open(point / name, os.O_DIRECTORY)
    with stopped(home):
        wait_until(lambda: status_of(mount_at(str(point))).waits_for)
        os.mkdir("new", dir_fd=directory)
        os.fsync(directory)
        assert os.listdir(directory) == ["new"]
    os.close(directory)


@pytest.mark.parametrize("mode", ["strict", "nfs"])
def test_a_warm_crossing_sends_no_lookup(name, mount, mode):
    point = mount("--mode", mode)
    os.stat(point / name)
    before = stats(point)["round_trips"]
    for _ in range(5):
        os.stat(point / name)
    after = stats(point)["round_trips"]
    assert [after.get(one) for one in ("Lookup", "GetReferral")] == [before.get("Lookup"), 1]


def test_access_follows_enrolment_and_revocation(stage, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(stage / "config"))
    home, member = LiveCluster(stage / "home"), LiveCluster(stage / "member")
    for one in (home, member):
        one.up("--chunkservers", 1, "--address", "127.0.0.1")
    link(home, member, "far")

    def token(cluster, *arguments):
        said = cluster.call("access", "add", cluster.directory, *arguments).stdout
        return re.search(r"tidefs mount (\S+)", said)[1]

    def check_refused():
        wait_until(lambda: errno_of(os.listdir, point / "far") == errno.EACCES)
        use_parent(point, "far")
        wait_until(lambda: "tidefs access add" in trouble_of(point))

    (point := stage / "mnt").mkdir()
    home.call("mount", token(home, "laptop", "--trusted"), point)
    check_refused()
    assert trouble_of(point) in home.call("status", point, "--json", check=False).stdout
    home.call("ls", f"tidefs://{token(member, 'writer', '--trusted')}/")
    with (point / "far/file").open("wb", buffering=0) as file:
        file.write(LARGE)
        os.fsync(file)
    member.call("access", "remove", member.directory, "writer")
    check_refused()
    home.call("ls", f"tidefs://{token(member, 'reader', '--read-only')}/")
    wait_until(lambda: not errno_of(os.listdir, point / "far"))
    assert (point / "far/file").read_bytes() == LARGE
    assert errno_of(os.open, point / "far/file", os.O_WRONLY) == errno.EROFS
    (direct := stage / "direct").mkdir()
    source = mount_at(str(point)).source.removeprefix("tidefs:")
    assert "read-only" in home.call("mount", source, direct, "--volume", "far").stdout
    assert os.listdir(direct) == ["file"]


@pytest.mark.parametrize("mode", ["strict", "nfs", "afs"])
def test_locks_watches_and_open_files_outlast_a_takeover(home, member, name, mount, mode):
    point = mount("--mode", mode)
    here, there = point / name, mount(of=member) / name
    with (here / "file").open("wb", buffering=0) as file, Watcher(here, point) as watcher:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.write(b"before")
        numbers = here.stat().st_ino, os.fstat(file.fileno()).st_ino
        watcher.take(there)
        home.call("mount", home.directory, point, "--takeover")
        with (there / "file").open() as other:
            assert errno_of(fcntl.flock, other, fcntl.LOCK_EX | fcntl.LOCK_NB) == errno.EAGAIN
        for change, events in (
            ((there / "a").mkdir, ["CREATE a"]),
            (lambda: (there / "a").rename(there / "b"), ["MOVED_FROM a", "MOVED_TO b"]),
            ((there / "b").rmdir, ["DELETE b"]),
            ((here / "own").mkdir, ["CREATE own"]),
        ):
            change()
            assert watcher.take(there) == [one.replace(" ", f"|ISDIR {name}/") for one in events]
        there.chmod(0o750)
        assert f"ATTRIB|ISDIR {name}" in watcher.take(there)
        file.write(b" and after")
    assert (here.stat().st_ino, (here / "file").stat().st_ino) == numbers
    assert (there / "file").read_text() == "before and after"


def test_a_mount_that_has_followed_a_referral_is_taken_over(home, name, mount):
    point = mount()
    with (point / name / "file").open("w") as file:
        for _ in range(2):
            home.call("mount", home.directory, point, "--takeover")
            file.write("open ")
            file.flush()
    assert (mount() / name / "file").read_text() == "open open "


def test_a_restore_retains_a_referral(home, name, mount):
    point = mount()
    (point / name / "inner").mkdir()
    home.call("snapshot", "create", point, name)
    home.call("snapshot", "restore", point, name)
    assert os.listdir(point / name) == ["inner"]


def test_pyfuse3_gets_an_error(name, mount):
    require(modules=["pyfuse3"])
    assert errno_of(os.listdir, mount("-o", "driver=pyfuse3") / name) == errno.EOPNOTSUPP


def test_commands_act_on_the_member_cluster(home, member, name, mount, tmp_path):
    member.call("volume", "create", member.directory, next(NAMES), "--at", f"/{name}/nested")
    here = mount() / name
    for path in (here / "file", here / "nested/file"):
        path.write_text("old")
    home.call("snapshot", "create", here, "first")
    assert "first" in member.call("snapshot", "list", member.directory).stdout
    (here / "file").write_text("new")
    assert "file" in home.call("changes", here, "--since", "first").stdout
    home.call("snapshot", "restore", here, "first")
    assert (here / "file").read_text() == (here / "nested/file").read_text() == "old"
    (here / "file").unlink()
    home.call("trash", "restore", here / "file")
    assert (here / "file").read_text() == "old"
    assert json.loads(home.call("du", here / "nested", "--json").stdout)["paths"][0]["files"] == 1
    assert str(member.directory) in home.call("locks", here / "file", check=False).stderr
    log = tmp_path / "events"
    with log.open("w") as out, subprocess.Popen([*TIDEFS, "watch", here], stdout=out) as watch:
        try:
            until_reported(here, lambda probe: probe in log.read_text())
        finally:
            watch.terminate()


def test_a_lost_write_is_saved_with_its_cluster_and_path(home, member, name, mount, tmp_path):
    point = mount("--mode", "afs")
    (point / f"{name}-top").mkdir()
    home.call("volume", "mount", home.directory, name, f"/{name}-top/far")
    member.call("volume", "set", member.directory, name, "--quota", "1M")
    with suppress(OSError):
        (point / f"{name}-top/far/file").write_bytes(LARGE * 40)
    home.call("umount", point, check=False)
    [cache] = [one for one in all_directories() if has_lost_changes(one)]
    assert cache.name.endswith(member.status()["cluster"])
    home.call("salvage", cache, tmp_path / "saved")
    [saved] = tmp_path.glob(f"saved/**/{name}-top/far/file*")
    assert saved.read_bytes() == LARGE * 40


def test_a_linked_volume_is_mounted_directly_and_works_offline(home, member, name, mount):
    options = "--volume", name, "--mode", "coda"
    point = mount(*options)
    (point / "file").write_text("text")
    assert mode_of(point) == "coda"
    source = address_of(home)
    home.umount(point)
    with stopped(home):
        home.call("mount", source, point, *options)
    home.call("disconnect", point)
    assert (point / "file").read_text() == "text"
    assert "file" in member.call("ls", f"tidefs://{address_of(member)}/{name}").stdout


@pytest.mark.parametrize("mode", ["strict", "nfs"])
def test_after_a_move_only_descriptors_are_stale(home, member, mount, mode):
    home.call("volume", "create", home.directory, name := next(NAMES))
    point = mount("--mode", mode)
    (point / name / "file").write_text("text")
    directory = os.open(point / name, os.O_DIRECTORY)
    with ThreadPoolExecutor() as pool:
        to = "--to", member.directory, "--force"  # an open directory can refuse the move
        moving = pool.submit(home.call, "volume", "migrate", home.directory, name, *to)
        wait_until(lambda: (point / name / "file").stat() and moving.done())
    moving.result()
    assert (point / name / "file").read_text() == "text"
    errors = [errno_of(call, directory) for call in (os.listdir, os.close)]
    assert errors == [errno.ESTALE, 0]


def test_calls_by_path_see_no_error_while_a_volume_moves_away_and_back(home, member, mount):
    name, over = next(NAMES), threading.Event()
    home.call("volume", "create", home.directory, name)
    rounds = {mount("--mode", mode) / name / mode: 0 for mode in MODES}

    def work(top):
        top.mkdir()
        while not over.wait(0.05):
            text = str(rounds[top])
            (top / "new").write_text(text)
            (top / "new").rename(top / "saved")
            assert (top / "saved").read_text() == text
            (top / text).mkdir()
            assert top.stat().st_nlink
            rounds[top] += 1

    def wait_for_rounds():
        before = dict(rounds)
        for top, one in zip(rounds, working, strict=True):
            wait_until(lambda t=top, one=one: rounds[t] > before[t] + 1 or one.done())

    with ThreadPoolExecutor(len(rounds)) as pool:
        working = [pool.submit(work, top) for top in rounds]
        try:
            for target in (member, home):
                wait_for_rounds()
                to = "--to", target.directory, "--leave-history"
                home.call("volume", "migrate", home.directory, name, *to)
            wait_for_rounds()
        finally:
            over.set()
    assert [one.exception() for one in working] == [None] * len(working)
    for top, done in rounds.items():
        assert {*os.listdir(top)} == {"saved", *map(str, range(done))}
