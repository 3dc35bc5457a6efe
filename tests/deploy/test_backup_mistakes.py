"""No mistake or failure in a file backup or a restore ends in a false success."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import tidefs
import trio
from click.testing import CliRunner
from tidefs import admin
from tidefs.client.file_io.backend import fetch_layout
from tidefs.deploy.admin.mirror.sites import open_site
from tidefs.deploy.admin.recovery import backup_program, file_backup, file_restore
from tidefs.deploy.admin.recovery.contents import DIGEST_BYTES, digests_below
from tidefs.deploy.cli import dispatch as cli
from tidefs.deploy.local_cluster.cluster import open_cluster
from tidefs.deploy.terminal.exits import Exit, Failure
from tidefs.fs.chunk_blocks import BLOCK_BYTES
from tidefs.fs.limits import CHUNK_BYTES
from tidefs.tests.deploy.file_backups import back_up, follow, has_failed, leftovers, of_manual
from tidefs.tests.deploy.recovery_steps import kill
from tidefs.tests.docs.shell import run_in_shell
from tidefs.tests.live_cluster import LiveCluster
from tidefs.tests.released.source import unpack
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.mount

LARGE = bytes(range(256)) * 400


def needs(program):
    return pytest.mark.requires(programs=[program])


@pytest.fixture
def cluster(make_cluster):
    cluster = make_cluster()
    admin.create_volume(cluster.directory, "home")
    with tidefs.connect(cluster.directory) as fs:
        fs.mkdir("/deep")
        fs.put("/deep/large", LARGE)
        fs.symlink("deep/large", "/link")
        fs.put("/home/thesis", b"precious")
    return cluster


def assert_restored(cluster):
    with tidefs.connect(cluster.directory) as fs:
        assert (sorted(fs.listdir("/")), fs.listdir("/home")) == (
            ["deep", "home", "link"],
            ["thesis"],
        )
        assert (fs.read_bytes("/link"), fs.read_bytes("/home/thesis")) == (LARGE, b"precious")
    cluster.call("status", cluster.directory)


def expect(code, message, *words):
    """Run `tidefs backup` in this process, where a test can shorten its limits."""
    done = CliRunner().invoke(cli.tidefs, ["backup", *map(str, words)], catch_exceptions=False)
    assert (done.exit_code, message in done.output) == (code, True), done.output
    return done.output


def saving(cluster, store):
    return "run", cluster.directory, "--", "cp", "-a", ".", store / "{part}"


def restoring(cluster, store, then="true", *options, part="manifest"):
    command = "--", "sh", "-c", f"cp -a {store}/{{part}}/. . && {{ {then}; }}"
    return "restore-files", *options, store / part / "manifest.json", cluster.directory, *command


def test_a_restore_is_compared_with_the_manifest(cluster, make_cluster, stage):
    top = cluster.mount()
    os.mknod(top / "socket", 0o140600)
    expect(0, "is complete: 2 volumes", *saving(cluster, stage))
    (stage / "volume-root/socket").unlink()
    new = make_cluster("new")
    for mistake, message in {
        "rm -r *; echo >wrong": "1 entry with 1 byte, but the manifest has 4 entries with 102,400",
        "truncate -s 9 deep/large": "4 entries with 9 bytes",
        "mv deep/large home": "names, types or sizes",
        "rm link; mkdir link": "names, types or sizes",
        "touch -d @1 deep/large": "the mtimes",
    }.items():
        expect(1, message, *restoring(new, stage, f"[ -e thesis ] && exit; {mistake}"))
    with admin.connect(new.directory) as connection, tidefs.connect(new.directory) as fs:
        connection.create_volume("mine")
        fs.put("/mine/work", b"new")
        expect(1, "detach volume mine", *restoring(new, stage))
        assert fs.read_bytes("/mine/work") == b"new"
        connection.move_volume("mine", None)
        expect(0, "is restored: 2 volumes\n", *restoring(new, stage))
        first = min(one.name for one in connection.list_snapshots())
        assert fs.read_bytes(f"/.snapshots/{first}/wrong") == b"\n"
    assert_restored(new)


def test_a_restore_names_each_file_with_other_contents(cluster, make_cluster, stage):
    with tidefs.connect(cluster.directory) as fs, fs.open("/sparse", "wb") as file:
        file.seek(CHUNK_BYTES + 5)
        file.write(b"end")
    expect(0, "is complete", *saving(cluster, stage))
    damage = (
        "flip() { touch -r $1 @; printf ! | dd of=$1 bs=1 seek=$2 conv=notrunc; touch -r @ $1;"
        f" rm @; }}; if [ -e thesis ]; then flip thesis 7; else flip deep/large {len(LARGE) - 1};"
        f" flip sparse {CHUNK_BYTES - 1}; ln -sf deep/LARGE link; fi"
    )
    new = make_cluster("new")
    said = expect(1, "the contents of 3 files differ", *restoring(new, stage, damage))
    named = re.findall(r"volume \w+: (.*) differs from the manifest", said)
    assert named == ["/deep/large", "/link", "/sparse", "/thesis"]
    expect(0, "is restored: 2 volumes\n", *restoring(new, stage))


def test_the_digest_of_a_file_does_not_depend_on_how_it_is_stored(cluster):
    """Each directory gets the same two files in another way."""
    size = 3 * BLOCK_BYTES + 9
    contents = {"small": b"data", "large": b"data".ljust(size, b"\0")}

    def written(file, data):
        file.write(data)

    def sparse(file, data):
        file.write(data[:4])
        file.truncate(len(data))

    def cut(file, data):
        file.write(data + LARGE)
        file.flush()
        file.truncate(len(data))

    def abandoned(file, data):
        cut(file, data)
        file.flush()
        trio.run(write_past_the_end, file.name, len(data))

    async def write_past_the_end(path, offset):
        """As a writer that is killed before its Commit."""
        async with open_site(str(cluster.directory)) as site:
            backend = site.tree.vfs.core.backend
            inode = (await site.tree.resolve(path)).existing().inode
            [chunk] = (await fetch_layout(backend, inode, 0, 1, write=True)).chunks
            await backend.chunks.write(chunk, offset, [b"uncommitted"])

    async def digests(path):
        async with open_site(str(cluster.directory)) as site:
            inode = (await site.tree.resolve(path)).existing().inode
            return await digests_below(site.tree.vfs.core.backend, inode)

    found = set()
    with tidefs.connect(cluster.directory) as fs:
        for way in (written, sparse, cut, abandoned):
            fs.mkdir(way.__name__)
            for name, data in contents.items():
                with fs.open(f"{way.__name__}/{name}", "wb") as file:
                    way(file, data)
            found.add(trio.run(digests, way.__name__))
    assert [len(digests) for digests in found] == [2 * DIGEST_BYTES]


def test_a_wrong_tag_leaves_no_volume_with_the_files_of_another(cluster, make_cluster, stage):
    admin.create_volume(cluster.directory, "twin")
    with tidefs.connect(cluster.directory) as fs:
        fs.put("/twin/thesis", b"PRECIOUS")
        for path in ("/home/thesis", "/twin/thesis"):
            fs.utime(path, (1, 1))
    expect(Exit.USAGE, "write {part}", *saving(cluster, stage)[:-1], stage / "{prat}")
    expect(0, "is complete", *saving(cluster, stage))
    new = make_cluster("new")
    expect(1, "has no {part}", *restoring(new, stage)[:-1], f"cp -a {stage}/volume-home/. .")
    expect(0, "is restored", *restoring(new, stage))
    with tidefs.connect(new.directory) as fs:
        assert fs.read_bytes("/twin/thesis") == b"PRECIOUS"


def test_a_difference_can_be_accepted_after_an_attempt(cluster, make_cluster, stage):
    expect(0, "is complete", *saving(cluster, stage))
    new = make_cluster("new")
    expect(Exit.USAGE, "has begun for root", *restoring(new, stage, "true", "--accept=root"))
    expect(1, "failed: root, home.", *restoring(new, stage, "rm -f link thesis"))
    expect(1, "failed: home.", *restoring(new, stage, "false", "--accept=root"))
    expect(0, "accepted without comparison: root\n", *restoring(new, stage))
    with tidefs.connect(new.directory) as fs:
        assert sorted(fs.listdir("/")) == ["deep", "home"]


def test_a_cluster_is_not_mistaken_for_its_backup(cluster, make_cluster, stage, monkeypatch):
    new, empty = make_cluster("new"), stage / "empty"
    empty.mkdir()
    expect(0, "is complete", *saving(cluster, stage))
    expect(0, "is complete", *saving(new, empty))
    expect(1, "a backup of this cluster, and has no files", *restoring(new, empty))
    expect(1, "is incomplete", *restoring(new, stage, "false"))
    expect(Exit.BUSY, "is unfinished", *saving(new, stage))
    expect(1, "is unfinished, but the manifest", *restoring(new, empty))

    async def remove_one_mark(*arguments):
        await file_backup.remove_xattr(*arguments)
        raise Failure(Exit.INTERRUPTED, "interrupted")

    with monkeypatch.context() as patch:
        patch.setattr(file_restore, "remove_xattr", remove_one_mark)
        expect(Exit.INTERRUPTED, "interrupted", *restoring(new, stage))
    expect(Exit.BUSY, "is unfinished", *saving(new, stage))
    expect(0, "is restored", *restoring(new, stage, "false"))
    assert_restored(new)
    expect(0, "is complete", *saving(new, empty))


@pytest.mark.parametrize(
    ("release", "incomplete", "complete"),
    [
        ("0.4", "root has 1 entr", "sizes and mtimes were not compared"),
        ("0.6", "root has failed: it has 1 entry", "contents of the files could not be verified"),
    ],
)
def test_a_backup_of_an_earlier_release_is_restored(
    make_cluster, stage, release, incomplete, complete
):
    old = LiveCluster(stage / "old", unpack(release))
    old.up("--chunkservers", 1)
    point = old.mount("old-mount")
    (point / "file").write_text("precious")
    (point / "link").symlink_to("file")
    old.call("backup", *saving(old, stage))
    new = make_cluster("new")
    expect(1, incomplete, *restoring(new, stage, "rm -f link"))
    expect(0, complete, *restoring(new, stage))
    assert (new.mount() / "link").read_text() == "precious"


def test_unavailable_data_fails_only_its_volume(cluster, make_cluster, stage, monkeypatch):
    for name, value in {"SOFT_TIMEOUT_MS": 3_000, "REPORT_FIRST_S": 1, "POLL_S": 0.2}.items():
        monkeypatch.setattr(backup_program, name, value)
    # A mount of the directory would start the chunkserver again.
    address = f"127.0.0.1:{open_cluster(cluster.directory).file.members[0].port}"
    run = "run", address, "--", "sh", "-c"
    pipeline = f"mkdir -p {stage}/{{part}}; tar -c . | tar -xC {stage}/{{part}}"
    kill(cluster, "chunk-1")
    said = expect(
        Exit.PARTIAL, "unavailable or damaged, and the command has ignored", *run, pipeline
    )
    assert "still waiting for volume root" in said
    assert (stage / "volume-home/thesis").read_text() == "precious"
    monkeypatch.setattr(backup_program, "FAILED_POLLS_MAX", 2)
    endless = "while [ {part} = volume-root ]; do read line <link; done"
    assert "failed: root\n" in expect(Exit.PARTIAL, "the command was stopped", *run, endless)
    with admin.connect(cluster.directory) as connection:
        assert (has_failed(connection), leftovers(connection)) == (True, [])
        zeros = restoring(make_cluster("new"), stage, part="partial-manifest")
        expect(Exit.PARTIAL, "may lack data: root.", *zeros)
        cluster.up()
        assert (back_up(cluster, pipeline).returncode, has_failed(connection)) == (0, False)
        expect(Exit.MISSING_PREREQUISITE, "no program", *run[:3], "./missing")
        assert has_failed(connection)


def test_a_run_without_part_is_not_complete(cluster, stage):
    words = "run", cluster.directory, "--", "tar", "-cf", stage / "{run}.tar", "."
    expect(Exit.PARTIAL, "the command has no {part}", *words)


def test_an_excluded_volume_is_named_by_the_backup_and_the_restore(cluster, make_cluster, stage):
    _, *words = saving(cluster, stage)
    expect(Exit.USAGE, "cannot be excluded", "run", "--exclude=root", *words)
    expect(0, "1 volume and the manifest; excluded: home\n", "run", "--exclude=home", *words)
    assert not (stage / "volume-home").exists()
    expect(0, "the backup excludes home", *restoring(make_cluster("new"), stage))


@needs("borg")
def test_a_warning_of_borg_fails_the_run_and_nothing_is_pruned(cluster, stage, monkeypatch):
    monkeypatch.setenv("BORG_REPO", str(stage / "store"))
    (stage / "file").touch()
    follow(["borg init -e none", "borg create --timestamp 2020-01-01T00:00:00 ::old file"], stage)
    nightly = of_manual("Delete old runs")[1]
    [(_, code, said)] = run_in_shell([nightly.replace(" . ", " . manifest.json ")], stage)
    assert (code, "code 1, a warning" in said) == (Exit.PARTIAL, True), said
    assert "old" in follow(["borg list --short"], stage).split()
    assert "old" not in follow([nightly, "borg list --short"], stage).split()


@needs("restic")
@pytest.mark.timeout(600)
def test_each_step_of_the_guide_with_each_mistake(cluster, make_cluster, stage, monkeypatch):
    monkeypatch.setenv("RESTIC_REPOSITORY", str(stage / "store"))
    monkeypatch.setenv("RESTIC_PASSWORD", "right")
    (init, run), (dump, restore) = of_manual("With restic"), of_manual("From restic")

    def fails(command, code, message):
        [(_, status, said)] = run_in_shell([command], stage)
        assert (status, message in said) == (code, True), said
        assert not any(one in said for one in ("is complete", "is restored", "Traceback")), said

    def ctrl_c(command, part=""):
        """Signal the process group, as a terminal does, while restic waits for its password."""
        asked = stage / "asked"
        ask = f"case $PWD in *{part}) : >{asked}; read line <{stage}/never;; esac; echo right"
        with subprocess.Popen(
            ["env", "--default-signal=INT", "bash", "-c", f"exec {command}"],
            cwd=stage,
            env={
                **os.environ,
                "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
                "RESTIC_PASSWORD_COMMAND": f"sh -c '{ask}'",
            },
            start_new_session=True,
        ) as process:
            wait_until(lambda: asked.exists() or process.poll() is not None)
            asked.unlink()
            os.killpg(process.pid, signal.SIGINT)
        return process.returncode

    os.mkfifo(stage / "never")
    assert ctrl_c(init)
    fails(run, 1, "the backup has failed")
    follow([init], stage)
    fails(f"RESTIC_PASSWORD=wrong {init}", 1, "already")

    with admin.connect(cluster.directory) as old:
        fails(run.replace("{part},{run}", "nightly"), Exit.PARTIAL, "has no {part}")
        for part in ("volume-root", "manifest"):
            assert ctrl_c(run, part) == Exit.INTERRUPTED
            assert (has_failed(old), leftovers(old)) == (True, [])
        fails(f"RESTIC_PASSWORD=wrong {run}", 1, "wrong password")
        fails(dump, 1, "no snapshot found")
        assert "is complete:" in follow([run], stage)
        assert not has_failed(old)

    new = make_cluster("new")
    for mistake in (f"RESTIC_PASSWORD=wrong {dump}", dump.replace("g manifest", "g volume-home")):
        assert run_in_shell([mistake], stage)[0].status
        fails(restore, Exit.FOREIGN, "extract manifest.json")
    assert ctrl_c(dump)
    fails(restore, Exit.FOREIGN, "extract manifest.json")
    follow([dump], stage)

    fails(f"RESTIC_PASSWORD=wrong {restore}", 1, "wrong password")
    fails(run.replace("./cluster", "./new"), Exit.BUSY, "is unfinished")
    fails(restore.replace("{run}", "mistyped"), 1, "failed: root, home.")
    fails(restore.replace("{part},", ""), 1, "but the manifest has")
    assert ctrl_c(restore, "volume-home") == Exit.INTERRUPTED
    fails(restore.replace("{part}", "volume-root"), 1, "failed: home.")
    assert "is restored" in follow([dump, restore], stage)
    assert_restored(new)
