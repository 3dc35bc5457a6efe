"""`tidefs fsck` names every file of a shared chunk, and its remedies end the finding."""

import pytest
import tidefs
from tidefs import admin
from tidefs.chunkserver.storage.chunk_format import DATA_START, unpack_header
from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.chunk_blocks import BLOCK_BYTES, block_sum
from tidefs.tests.deploy.fsck_steps import flip, fsck, restart
from tidefs.tests.deploy.recovery_steps import lose
from tidefs.tests.live_cluster import call
from tidefs.tests.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

DATA = b"x" * 3 * BLOCK_BYTES


def replicas(cluster):
    return sorted(cluster.directory.glob("chunk-*/data/chunks/*/*"))


def clone(cluster, *paths):
    """Give the paths the data of ``/source``."""
    with tidefs.connect(cluster.directory) as fs, admin.connect(cluster.directory) as library:
        library.create_snapshot("/", "first")
        for path in paths:
            fs.copy("/.snapshots/first/source", path)
        library.remove_snapshot("/", "first", yes=True)


def remove_all(paths):
    for path in paths:
        path.unlink()


def damage_all(paths):
    for path in paths:
        flip(path, DATA_START)


def diverge(paths):
    """Change one replica together with its checksum."""
    header, block = unpack_header(paths[0].read_bytes()), b"y" * BLOCK_BYTES
    header.sums[0] = block_sum(block)
    with paths[0].open("r+b") as file:
        file.write(header.pack())
        file.seek(DATA_START)
        file.write(block)


@pytest.mark.parametrize(
    ("harm", "reason"),
    [(remove_all, "no chunkserver has"), (damage_all, "same damaged"), (diverge, "differs from")],
)
def test_each_file_is_named_and_the_remedy_ends_the_finding(make_cluster, harm, reason):
    cluster = make_cluster(chunkservers=2, replicas=2, garbage_grace="1s")
    with tidefs.connect(cluster.directory) as fs, admin.connect(cluster.directory) as library:
        library.set_trash_retention("root", 0, yes=True)
        fs.mkdir("/d")
        fs.put("/source", DATA)
        clone(cluster, "/rewritten", "/restored", "/deleted", "/d/old")
        library.create_snapshot("/d", "s")
        old = fs.stat("/d/old").st_ino
        fs.remove("/d/old")
        fs.remove("/source")
    for _ in range(2):  # the journal would restore the chunk
        restart(cluster)
    cluster.down()
    harm(replicas(cluster))
    cluster.up()

    code, report = fsck(cluster, "--read")
    assert code == Exit.FAILURE
    for one in report["findings"]:
        assert one["thing"].endswith(" of /deleted, /restored, /rewritten")
        assert reason in one["reason"]
        assert "from a backup" in one["remedy"]
        assert one["remedy"].endswith("as would be a restore from them: /d/.snapshots/s/old")
        assert harm is diverge or f"inode {old} is deleted" in one["remedy"]

    with tidefs.connect(cluster.directory) as fs, admin.connect(cluster.directory) as library:
        with fs.open("/rewritten", "wb") as file:
            file.write(DATA)
        fs.put("/restored", DATA)
        fs.remove("/deleted")
        library.remove_snapshot("/d", "s", yes=True)
        assert fs.read_bytes("/rewritten") == fs.read_bytes("/restored") == DATA
    wait_until(lambda: fsck(cluster, "--read")[0] == Exit.OK)


def test_each_file_of_a_rewritten_base_is_named(make_cluster, stage):
    cluster = make_cluster()
    with tidefs.connect(cluster.directory) as fs:
        fs.put("/source", DATA)
    call("backup", "create", cluster.directory, stage / "backup")
    call("backup", "release", cluster.directory, "--yes")
    restart(cluster)  # the next write gets a version that the backup does not know
    with tidefs.connect(cluster.directory) as fs, fs.open("/source", "r+b") as file:
        file.write(b"newer")
    lose(cluster, "meta-1")
    call("backup", "restore", stage / "backup", cluster.directory, "--yes")
    clone(cluster, "/clone")

    _, report = fsck(cluster)
    assert [one["thing"] for one in report["findings"]] == ["/source", "/clone"]
    assert all("newer than the recovered" in one["reason"] for one in report["findings"])
    call("backup", "accept", cluster.directory, "--yes")
    assert fsck(cluster)[0] == Exit.OK
