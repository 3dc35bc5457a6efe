"""`tidefs fsck` on clusters of real processes."""

import json
import os
import random
import signal
import subprocess
import threading
from hashlib import sha256

import pytest
import tidefs
from tidefs.deploy.admin.fsck.report import FsckReport
from tidefs.deploy.admin.fsck.run import FsckOptions, FsckRun
from tidefs.deploy.admin.leader.rpc_client import run_with_client
from tidefs.deploy.admin.leader.target import Target
from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.chunk_blocks import BLOCK_BYTES
from tidefs.fs.limits import MIB
from tidefs.metaserver.state import keys
from tidefs.metaserver.state.tables.catalog import Tables
from tidefs.metaserver.storage.kv_lmdb import LmdbKeyValue
from tidefs.tests.deploy.fsck_steps import flip, fsck, restart
from tidefs.tests.live_cluster import TIDEFS, kill_and_wait

pytestmark = [pytest.mark.mount, pytest.mark.timeout(400)]

FILES = 5
FILE_BYTES = 16 * MIB + 5
FLIPS = 1_000


class Reader:
    """Reads all files repeatedly. Holding the lock ``paused`` suspends the reads."""

    def __init__(self, point, contents):
        self.point = point
        self.wanted = {name: sha256(content).digest() for name, content in contents.items()}
        self.paused = threading.Lock()
        self.rounds = 0
        self.wrong = []
        self._is_over = False
        self._thread = threading.Thread(target=self._read)

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._is_over = True
        self._thread.join()

    def _read(self):
        while not self._is_over:
            for name, wanted in self.wanted.items():
                with self.paused:
                    try:
                        found = sha256((self.point / name).read_bytes()).digest()
                    except OSError as error:
                        found = error
                if found != wanted:
                    self.wrong.append((name, found))
            self.rounds += 1


def flip_bits(directory, count):
    """Flip one bit in each of ``count`` blocks, in one replica of each block."""
    chance = random.Random(5)
    copies = {}
    for path in sorted(directory.glob("chunk-*/data/chunks/*/*")):
        copies.setdefault(path.name, []).append(path)
    blocks = [
        (paths, start)
        for paths in copies.values()
        for start in range(BLOCK_BYTES, paths[0].stat().st_size, BLOCK_BYTES)
    ]
    for paths, start in chance.sample(blocks, count):
        path = chance.choice(paths)
        length = min(BLOCK_BYTES, path.stat().st_size - start)
        flip(path, start + chance.randrange(length), bit=chance.randrange(8))


def test_unreachable_servers_are_reported_as_not_checked(make_cluster, wait_until):
    cluster = make_cluster(chunkservers=3, replicas=3)
    point = cluster.mount()
    (point / "file").write_bytes(b"x" * MIB)
    cluster.umount(point)
    assert fsck(cluster) == (Exit.OK, fsck(cluster)[1])
    kill_and_wait(cluster.pids()["chunk-2"])
    wait_until(lambda: "chunk-2" not in cluster.pids())
    code, report = fsck(cluster, "--read")
    assert (code, report["findings"], report["healthy"]) == (Exit.PARTIAL, [], False)
    (skipped,) = report["skipped"]
    assert skipped["thing"] == "chunk-2"
    assert "start it" in skipped["reason"]
    said = cluster.call("fsck", cluster.directory, check=False).stdout
    assert "the check is incomplete" in said
    assert "not checked: chunk-2: it is down" in said
    kill_and_wait(cluster.pids()["meta-1"])
    done = cluster.call("fsck", cluster.directory, check=False)
    assert done.returncode == Exit.UNREACHABLE
    assert done.stderr.startswith("tidefs: ")
    cluster.up()
    wait_until(lambda: fsck(cluster)[0] == Exit.OK)


def test_each_unavailable_file_is_named(make_cluster, wait_until):
    cluster = make_cluster()
    source, paths = cluster.directory, [f"/file-{number:02}" for number in range(12)]
    with tidefs.connect(source) as fs:
        for path in paths:
            fs.put(path, os.urandom(300_000))
        fs.put("inline", b"needs no chunkserver")
    cluster.call("chunkserver", "add", source)
    with tidefs.connect(source) as fs:
        kill_and_wait(cluster.pids()["chunk-1"])
        wait_until(lambda: "down" in cluster.call("chunkserver", "list", source).stdout)
        fs.put("available", os.urandom(300_000))

    def check_report():
        code, report = fsck(cluster)
        assert (code, report["findings"]) == (Exit.PARTIAL, [])
        assert [file["paths"] for file in report["unavailable_files"]] == [[path] for path in paths]

    check_report()
    verdict, *lines = cluster.call("fsck", source, check=False).stdout.splitlines()
    assert verdict.endswith("12 files unavailable; no errors found, but the check is incomplete")
    assert lines[-13:-1] == [f"  unavailable: {path}" for path in paths]
    refusal = cluster.call("chunkserver", "remove", source, "chunk-1", check=False).stderr
    assert f"({', '.join(paths[:5])}, and more, which `tidefs fsck SOURCE` lists)" in refusal

    cluster.down()
    data = source / "chunk-1/data"
    away = data.rename(source / "away")
    cluster.call("up", source, check=False)
    check_report()  # this leader has never heard from the chunkserver
    away.rename(data)
    cluster.up()
    wait_until(lambda: fsck(cluster)[0] == Exit.OK)
    assert fsck(cluster)[1]["unavailable_files"] == []


def test_a_server_that_starts_during_the_check_is_reported_as_skipped(make_cluster, wait_until):
    cluster = make_cluster(chunkservers=2, replicas=2)
    kill_and_wait(cluster.pids()["chunk-2"])
    wait_until(lambda: "down" in cluster.call("chunkserver", "list", cluster.directory).stdout)
    target, report = Target(str(cluster.directory)), FsckReport("cluster")

    def start_it(text):
        if "read all their chunks" in text:
            cluster.up()
            cluster.healthy()

    async def check(client):
        await FsckRun(
            target.observer(client), report, FsckOptions(read=True, repair=False), start_it
        ).run()

    run_with_client(target.connection_settings, check)
    assert report.close() == Exit.PARTIAL
    assert [target.with_names(one.thing) for one in report.skipped] == ["the data on chunk-2"]


def test_a_missing_cluster_is_reported(stage, tidefs_command):
    done = tidefs_command("fsck", stage / "nothing", check=False)
    assert done.returncode == Exit.FOREIGN
    assert "nothing" in done.stderr
    assert tidefs_command("fsck", "", check=False).returncode == Exit.USAGE


def damage(directory):
    """Corrupt counters, link counts and directory entries in the state of a stopped metaserver."""
    kv = LmdbKeyValue(str(directory / "data/working/database"))
    tables = Tables(kv)
    inner, file = (
        tables.inodes.require(tables.names.resolve(1, name)) for name in (b"dir", b"one")
    )
    inner.size, inner.links = 7, 9
    tables.inodes.put(inner)
    file.links, file.stored_bytes = 5, 1
    tables.inodes.put(file)
    kv.delete(keys.named(keys.DENTRY, 1, b"two"))
    kv.delete(keys.paired(keys.LISTING, inner.number, 3))
    tables.totals.inodes += 3
    tables.put_totals()
    kv.commit()
    kv.close()


def test_wrong_counters_links_and_names(make_cluster, wait_until):
    """The damage is the same on all members, and is repaired on all members."""
    cluster = make_cluster(metaservers=3)
    point = cluster.mount()
    for name in ("one", "two"):
        (point / name).write_text(name)
    (point / "dir" / "below").mkdir(parents=True)
    cluster.umount(point)
    assert fsck(cluster)[0] == Exit.OK
    cluster.down()
    for directory in sorted(cluster.directory.glob("meta-*")):
        damage(directory)
    cluster.up()
    code, report = fsck(cluster)
    things = {one["thing"] for one in report["findings"]}
    assert code == Exit.FAILURE
    assert {"counters", "listing of directory 1"} <= things, report["findings"]
    assert all("--repair" in one["remedy"] for one in report["findings"])
    code, report = fsck(cluster, "--repair")
    assert code == Exit.OK, report
    assert things <= {one["thing"] for one in report["findings"] if one["repaired"]}
    assert fsck(cluster)[1]["findings"] == []
    wait_until(
        lambda: (
            cluster.call("cluster", "status", "--verify", cluster.directory, check=False).returncode
            == 0
        )
    )
    point = cluster.mount()
    assert {path.name for path in point.iterdir()} == {"dir", "one", "two"}
    assert (point / "two").read_text() == "two"
    assert (point / "one").stat().st_nlink == 1
    assert (point / "dir").stat().st_nlink == 3
    cluster.umount(point)


def test_each_metaserver_checks_its_own_state(make_cluster, wait_until):
    cluster = make_cluster(metaservers=3)
    point = cluster.mount()
    (point / "dir").mkdir()
    (point / "one").write_text("one")
    (point / "two").write_text("two")
    cluster.umount(point)
    follower = next(
        one["name"]
        for one in cluster.healthy()["servers"]
        if one["role"] == "metaserver" and one["state"] == "follower"
    )
    assert fsck(cluster)[0] == Exit.OK
    os.kill(cluster.pids()[follower], signal.SIGTERM)  # after a kill, it rebuilds its working copy
    wait_until(lambda: follower not in cluster.pids())
    code, report = fsck(cluster)
    assert (code, report["findings"]) == (Exit.PARTIAL, [])
    assert [one["thing"] for one in report["skipped"]] == [f"the state of {follower}"]
    damage(cluster.directory / follower)
    cluster.up()

    def is_back():
        return fsck(cluster, "--repair")[0] == Exit.FAILURE

    wait_until(is_back)
    code, report = fsck(cluster)
    assert report["findings"]
    assert all(one["thing"].endswith(f" on {follower}") for one in report["findings"]), report
    assert all("cluster replace" in one["remedy"] for one in report["findings"])


class Workload:
    """Continuously changes directory entries, links, sizes and data."""

    def __init__(self, point):
        self.point = point
        self.rounds = 0
        self._is_over = False
        self._threads = [threading.Thread(target=self._work, args=[number]) for number in range(3)]

    def __enter__(self):
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self._is_over = True
        for thread in self._threads:
            thread.join()

    def _work(self, number):
        own, shared = self.point / f"own-{number}", self.point / "shared"
        own.mkdir()
        shared.mkdir(exist_ok=True)
        while not self._is_over:
            below = own / "below"
            below.mkdir()
            for name in "abcdef":
                (own / name).write_bytes(name.encode() * (MIB if name == "a" else 100))
            os.link(own / "b", shared / f"link-{number}")
            os.truncate(own / "a", 1_000)
            (own / "c").rename(below / "c")
            below.rename(shared / f"moved-{number}")
            for path in [*own.iterdir(), shared / f"moved-{number}" / "c"]:
                path.unlink()
            (shared / f"link-{number}").unlink()
            (shared / f"moved-{number}").rmdir()
            self.rounds += 1


def test_concurrent_changes_cause_no_findings(make_cluster):
    cluster = make_cluster(chunkservers=3, replicas=3)
    with Workload(cluster.mount()) as workload:
        overlaps = 0
        for _ in range(20):
            before = workload.rounds
            code, report = fsck(cluster, *["--read"] * (overlaps % 2))
            assert (code, report["findings"], report["skipped"]) == (Exit.OK, [], [])
            overlaps += workload.rounds > before
            if overlaps == 6:
                break
        assert overlaps == 6
    cluster.umount(workload.point)


def test_a_block_damaged_in_all_replicas_is_reported_as_lost(make_cluster):
    """All replicas have the same damaged block. They are retained until the file is rewritten."""
    cluster = make_cluster(chunkservers=2, replicas=2)
    content = random.Random(6).randbytes(MIB)
    point = cluster.mount()
    (point / "file").write_bytes(content)
    cluster.umount(point)
    restart(cluster)
    for path in cluster.directory.glob("chunk-*/data/chunks/*/*"):
        flip(path, 3 * BLOCK_BYTES)
    code, report = fsck(cluster, "--read", "--repair")
    assert (code, report["damaged_blocks"], report["repaired_blocks"]) == (Exit.FAILURE, 2, 0)
    for one in report["findings"]:
        assert "/file" in one["thing"]
        assert "its data is lost" in one["reason"]
        assert "backup" in one["remedy"]
    point = cluster.mount("mnt", "--mode", "uncached")
    with (point / "file").open("rb") as file:
        assert file.read(2 * BLOCK_BYTES) == content[: 2 * BLOCK_BYTES], "the rest can be read"
    (point / "file").write_bytes(content)
    cluster.umount(point)
    code, report = fsck(cluster, "--read", "--repair")
    assert (code, report["damaged_blocks"]) == (Exit.OK, 0), report


@pytest.mark.slow
def test_a_damaged_replica_of_a_deleted_chunk_is_no_data_loss(make_cluster, wait_until):
    """The replica is garbage, as on a chunkserver that was down during the deletion."""
    cluster = make_cluster(chunkservers=1, replicas=1)
    point = cluster.mount()
    (point / "file").write_bytes(random.Random(6).randbytes(MIB))
    cluster.umount(point)
    restart(cluster)
    [path] = cluster.directory.glob("chunk-*/data/chunks/*/*")
    replica = path.read_bytes()
    point = cluster.mount()
    os.truncate(point / "file", 0)
    cluster.umount(point)
    wait_until(lambda: not path.exists())
    cluster.down()
    path.write_bytes(replica)
    flip(path, 3 * BLOCK_BYTES)
    cluster.up()
    code, report = fsck(cluster, "--read", "--repair")
    assert (code, report["findings"]) == (Exit.OK, [])
    assert report["read_bytes"] >= MIB
    assert not path.exists()


@pytest.mark.slow
def test_the_leader_changes_during_the_check(make_cluster):
    """The check restarts where necessary, and reports no findings."""
    cluster = make_cluster(metaservers=3, chunkservers=3, replicas=3)
    with Workload(cluster.mount()) as workload:
        for _ in range(3):
            command = [*TIDEFS, "fsck", cluster.directory, "--read", "--json"]
            running = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
            cluster.call("cluster", "transfer", cluster.directory)
            out, _ = running.communicate()
            report = json.loads(out)
            assert (running.returncode, report["findings"]) == (Exit.OK, []), report
    cluster.umount(workload.point)


@pytest.mark.slow
def test_a_thousand_flipped_bits(make_cluster):
    """The bits are found and repaired while a concurrent reader never receives wrong data."""
    cluster = make_cluster(chunkservers=3, replicas=3)
    chance = random.Random(4)
    contents = {f"file-{number}": chance.randbytes(FILE_BYTES) for number in range(FILES)}
    point = cluster.mount()
    for name, content in contents.items():
        (point / name).write_bytes(content)
    cluster.umount(point)
    restart(cluster)
    point = cluster.mount("mnt", "--mode", "uncached")
    assert fsck(cluster, "--read")[0] == Exit.OK
    with Reader(point, contents) as reader:
        with reader.paused:
            flip_bits(cluster.directory, FLIPS)
            command = [*TIDEFS, "fsck", cluster.directory, "--read", "--repair", "--json"]
            running = subprocess.Popen(
                command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
            )
            assert "read all their chunks" in running.stderr.readline()
        before = reader.rounds
        out, _ = running.communicate()
        report = json.loads(out)
        assert report["damaged_blocks"] == FLIPS
        assert report["repaired_blocks"] == FLIPS, report
        assert running.returncode == Exit.OK, report
        assert reader.rounds > before
        code, report = fsck(cluster, "--read")
        assert (code, report["findings"], report["skipped"]) == (Exit.OK, [], [])
    assert reader.wrong == []
    cluster.umount(point)
