"""The mirror commands with bad input, failures, and other clients in the target."""

import errno
import itertools
import os
import shutil
import signal
import subprocess

import pytest
import tidefs
import trio
from tidefs import admin
from tidefs.deploy.admin.mirror import contents, rounds, sites, state, worklist
from tidefs.deploy.cli.commands.mirror import service_arguments
from tidefs.deploy.terminal.exits import Exit, Failure
from tidefs.fs.attributes import MODE_XATTR, RESTORE_XATTR
from tidefs.fs.messages import meta
from tidefs.tests.deploy.admin.mirror.pairs import (
    MIB,
    KilledError,
    Pair,
    after_changes,
    command,
    completes,
    look,
    overwrite,
    send,
)
from tidefs.tests.live_cluster import TIDEFS, LiveCluster
from tidefs.tests.mount.small_disk import small_disk  # noqa: F401
from tidefs.tests.waiting import wait_until

smoke = pytest.mark.smoke


def snapshots(fs):
    return [one.name for one in fs.snapshots("/")]


@smoke
def test_wrong_arguments_change_nothing(pair):
    source, target = pair.both
    with pair.unchanged():
        pair.reversed().run(code=2, says="check the order")
        command("mirror", "run", source, source, code=2, says="the same cluster")
        pair.run("--volume=nothing", code=2, says="has no volume nothing")
        pair.reversed().promote(code=1, says="is not the target")
        for option in ("--keep=0", "--every=0s", "--every=15", "--bandwidth=fast"):
            pair.run(option, code=2, says="Invalid value")
        send(pair.source, meta.SetXattr(1, RESTORE_XATTR, b"run begun", 0))
        pair.run(code=Exit.BUSY, says="is being restored")
        send(pair.source, meta.RemoveXattr(1, RESTORE_XATTR))
    assert state.STATE_VOLUME not in command("volume", "list", source).output
    for directory in pair.both:
        command("volume", "create", directory, "other")
    with tidefs.connect(target, volume="other") as fs:
        fs.put("/mine", b"mine")
        pair.run("--volume=other", "--overwrite", code=Exit.PARTIAL, says="has other data")
        assert (fs.read_bytes("/mine"), snapshots(fs)) == (b"mine", [])


@smoke
def test_retention_spares_what_others_wrote_while_the_target_was_writable(pair):
    pair.verify(says="is equal")
    pair.make_writable()
    with pair.theirs() as fs, pair.ours() as source:
        before, byte = fs.stat("/d/large"), fs.read_bytes("/d/large")[123_456]
        overwrite(fs, "/d/large", 123_456, bytes([byte ^ 1]))
        fs.utime("/d/large", ns=(before.st_atime_ns, before.st_mtime_ns))
        changed, lookalike = fs.read_bytes("/d/large"), pair.status()["snapshot"][:-1] + "x"
        for one in (fs, source):
            one.create_snapshot("/", lookalike)
        pair.run("--keep=1", "--yes", says="stays until you remove it")
        pair.run("--keep=1", "--yes")
        status = pair.status()
        assert snapshots(fs) == [lookalike, *status["retained"], status["snapshot"]]
        assert snapshots(source) == [lookalike, status["snapshot"]]
    assert pair.retained("/d/large") == [changed]
    pair.assert_equal()


def test_verify_finds_a_wrong_byte_in_a_round_and_the_next_repairs_it(pair, monkeypatch):
    with pair.ours() as fs:
        overwrite(fs, "/d/large", 7, bytes([fs.read_bytes("/d/large")[7] ^ 1]))
    with monkeypatch.context() as patch:
        patch.setattr(contents, "_pieces", lambda ranges: ())
        pair.run()
    pair.verify(code=1, says="v: /d/large differs at byte 7")
    pair.run(says="comparing all files")
    pair.assert_equal()


def test_a_deleted_common_snapshot_is_not_mistaken_for_its_namesake(pair):
    for side in (pair.ours, pair.theirs):
        name = pair.status()["snapshot"]
        pair.make_writable()
        with side() as fs:
            fs.remove_snapshot("/", name, yes=True)
            fs.put("/new", name.encode())
            fs.create_snapshot("/", name)
            pair.verify(code=1, says="no common snapshot")
            assert "KiB" not in pair.run("--keep=1", "--yes", says="was removed: comparing").output
            assert name in snapshots(fs)
        pair.assert_equal()
    assert pair.retained("/new") == [name.encode()]


@smoke
def test_failing_back_retains_the_work_that_was_not_mirrored(pair):
    back = pair.reversed()
    command("volume", "quota", pair.source.directory, "v", "400KiB")
    with pair.ours() as old, pair.theirs() as new:
        old.put("/d/small", b"not mirrored")
        pair.promote()
        new.put("/work", os.urandom(200 << 10))
        pair.promote(says="already")
        pair.run("--overwrite", code=2, says="was promoted")
        back.run(code=2, says="add --overwrite")
        back.run("--overwrite", says=" 200 KiB of file data")
    back.assert_equal()
    assert back.retained("/d/small") == [b"not mirrored"]
    back.promote()
    back.run("--overwrite", code=2, says="was promoted")
    pair.run("--overwrite", says=" 0 B of file data")
    assert pair.status()["retained"] == []


def test_a_removed_volume_is_reported_and_not_replaced(pair):
    with pair.unchanged():
        command("volume", "remove", pair.source.directory, "v", "--force", "--yes")
        pair.run(says="was removed from the source")
        assert pair.status()["state"] == "source-removed"
        command("volume", "create", pair.source.directory, "v")
        pair.run(code=1, says="another volume with this name")


def test_changes_of_a_directory_alone_are_copied(pair):
    with pair.ours() as fs, pair.theirs() as copy:
        fs.utime("/d", ns=(1, 2))
        pair.run()
        pair.assert_equal()
        send(pair.source, meta.SetXattr(fs.stat("/d").st_ino, MODE_XATTR, b"afs", 0))
        pair.run()
        assert (
            send(pair.target, meta.GetAttributes(copy.stat("/d").st_ino)).attributes.caching
            == "afs"
        )


def test_many_changes_in_one_directory_span_batches(pair, monkeypatch):
    monkeypatch.setattr(worklist, "BATCH_ENTRIES", 7)
    with pair.ours() as fs:
        for number in range(20):
            fs.symlink(f"to {number}", f"/d/{number}")
        overwrite(fs, "/d/small", 0, b"S")
        fs.rename("/d/large", "/d/moved")
    pair.run(says=" 5 B of file data")
    pair.assert_equal()


def test_writes_that_are_committed_after_a_round_are_copied(pair):
    with pair.ours() as fs:
        fs.put("/big", os.urandom(12 * MIB))
        pair.run()
        with fs.open("/big", "r+b", buffering=0) as file:
            file.write(data := os.urandom(8 * MIB))
            with pair.ours() as other:
                wait_until(lambda: other.read_bytes("/big").startswith(data))
            pair.run()
            pair.verify()
    pair.run()
    pair.assert_equal()


@smoke
def test_no_other_client_changes_the_target_before_or_during_a_round(pair):
    def write():
        with pair.theirs() as fs:
            for path in ("/d/small", "/d/large", "/d/new"):
                with pytest.raises(OSError, match="is a standby") as refusal:
                    fs.put(path, b"foreign") if path == "/d/new" else overwrite(fs, path, 0, b"x")
                refusals.append(refusal.value.errno)

    async def disturb(request):
        if isinstance(request, meta.MakeDirectory | meta.SetAttributes):
            await trio.to_thread.run_sync(write)

    refusals = []
    write()
    with pair.ours() as fs:
        fs.mkdir("/first")
        overwrite(fs, "/d/large", 0, b"new data")
    with after_changes(disturb):
        pair.run()
    assert len(refusals) > 6
    assert set(refusals) == {errno.EROFS}
    pair.assert_equal()


@smoke
def test_a_second_run_is_refused_and_a_stopped_one_is_continued(pair, monkeypatch):
    async def compete(request):
        if isinstance(request, meta.SetAttributes):
            with pytest.raises(Failure, match=f"process {os.getpid()} on") as refusal:
                await rounds.run(*map(str, pair.both), rounds.RunOptions(["v"]))
            assert refusal.value.exit_code == Exit.BUSY
            raise KilledError

    with pair.ours() as fs:
        fs.put("/new", os.urandom(MIB))
    monkeypatch.setattr(state, "WAIT_S", 0.5)
    with pair.unchanged(), after_changes(compete), pytest.raises(KilledError):
        pair.run()
    pair.run(says=" 0 B of file data")
    pair.assert_equal()
    assert pair.status()["retained"] == []


def test_a_round_that_has_lost_its_lock_changes_no_promoted_file(pair):
    with pair.ours() as fs:
        overwrite(fs, "/d/large", 0, b"late")
    late = pair.start(signal.SIGSTOP, "GetFingerprints", 2, code=None, says="has failed")
    with pair.theirs() as fs:
        try:
            os.waitid(os.P_PID, late.pid, os.WSTOPPED)
            pair.promote(says="waiting for another")
            before = look(fs, "")
        finally:
            os.kill(late.pid, signal.SIGCONT)
        late.join()
        assert late.exitcode == 0
        assert (look(fs, ""), pair.status()["state"]) == (before, "promoted")


@pytest.mark.timeout(300)
def test_a_round_can_stop_after_any_change(pair):
    with pair.ours() as fs, pair.theirs() as copy:
        for changes in itertools.count(1):
            fs.rename("/" + fs.listdir("/")[0], f"/d{changes}")
            before = pair.last_round()
            if completes(lambda: pair.run("--keep=1", "--yes"), changes):
                break
            assert pair.last_round()[1] in (before[1], look(fs, ""))
            pair.run("--keep=1", "--yes")
            pair.assert_equal()
            assert snapshots(fs) == snapshots(copy) == [pair.status()["snapshot"]]
    assert changes > 20


@pytest.mark.timeout(300)
def test_a_promotion_can_stop_after_any_change(pair):
    command("quota", "set", pair.source.directory, "v", "--user", 1234, "--files", 7)
    with admin.connect(pair.target.directory) as target:
        for changes in itertools.count(1):
            target.remove_volume("v", force=True, yes=True)
            pair.run()
            pair.make_writable()
            with pair.theirs() as fs:
                fs.put("/d/small", b"foreign")
                is_last = completes(pair.promote, changes)
                pair.promote()
                assert look(fs, "") == pair.last_round()[1]
            assert b"foreign" in pair.retained("/d/small")
            assert target.get_volume("v").path == "/v"
            assert 7 in {one.inodes_max for one in target.list_quotas("v")}
            if is_last:
                break
    assert changes > 15


def test_the_lag_is_reported_until_the_promotion(pair):
    def lagging():
        return [one for one in pair.target.status()["problems"] if "mirror of volume v" in one]

    assert not lagging()
    with subprocess.Popen([*TIDEFS, *pair.words, "--every=200ms"], stderr=subprocess.PIPE) as run:
        lines = [run.stderr.readline() for _ in range(2)]
        run.terminate()
        assert run.wait() == Exit.INTERRUPTED
    assert all(b"is complete" in line for line in lines)
    wait_until(lagging)
    command(
        "status",
        pair.target.directory,
        "--metrics",
        code=None,
        says='mirror_lag_seconds{volume="v"}',
    )
    pair.promote()
    assert not lagging()


@pytest.mark.parametrize("how", ["backup", "copy"])
def test_a_restored_source_overwrites_nothing_unasked(own_pair, stage, how):
    pair, directory, saved = own_pair, own_pair.source.directory, stage / "saved"
    if how == "backup":
        pair.source.call("backup", "create", directory, saved)
    else:
        pair.source.down()
        subprocess.run(["cp", "-a", directory, saved], check=True)
        pair.source.up()
    with pair.ours() as fs:
        fs.put("/newer", b"newer")
    pair.run()
    pair.source.down()
    if how == "backup":
        for one in directory.glob("meta*/data"):
            shutil.rmtree(one)
        pair.source.call("backup", "restore", saved, directory, "--yes")
    else:
        shutil.rmtree(directory)
        saved.rename(directory)
    pair.source.up()
    with pair.unchanged():
        pair.run(code=1, says="was restored")
    pair.run("--overwrite", "--keep=1", "--yes", says="comparing all files")
    pair.run("--keep=1", "--yes")
    pair.assert_equal()
    assert pair.retained("/newer") == [b"newer"]


@pytest.mark.parametrize(
    ("role", "code", "says"), [("chunkserver", 1, "has failed: /d/new: "), ("metaserver", 3, "")]
)
def test_an_unreadable_file_or_a_lost_source_fails_the_round(
    own_pair, monkeypatch, role, code, says
):
    pair = own_pair
    [pid] = pair.source.pids(role).values()
    with pair.ours() as fs:
        fs.mkdir("/first")
        fs.put("/d/new", os.urandom(MIB))

    async def cut(request):
        if isinstance(request, meta.MakeDirectory):
            os.kill(pid, signal.SIGKILL)

    with pair.unchanged(), after_changes(cut), monkeypatch.context() as patch:
        patch.setattr(sites, "TIMEOUT_S", 3)
        pair.run(code=code, says=says)
    assert pair.status()["state"] == "unfinished"
    pair.source.up()
    pair.run()
    pair.assert_equal()


@pytest.mark.mount
@pytest.mark.timeout(300)
def test_a_full_target_fails_the_round(small_disk, make_cluster):  # noqa: F811
    pair = Pair(make_cluster(), LiveCluster(small_disk / "target").start())
    try:
        with pair.ours() as fs:
            fs.put("/kept", b"kept")
            pair.run()
            fs.put("/big", os.urandom(MIB) * 210)
            with pair.unchanged():
                for _ in range(2):
                    pair.run(code=1, says="free space in the target")
            fs.remove("/big")
        pair.run()
        pair.assert_equal()
        assert pair.status()["retained"] == []
    finally:
        pair.target.down()


async def test_concurrent_transfers_share_the_bandwidth(autojump_clock):
    meter, began_s = contents.CopyMeter("v", MIB), trio.current_time()
    async with trio.open_nursery() as nursery:
        for _ in range(10):
            nursery.start_soon(meter.admit, MIB)
    assert 9 <= trio.current_time() - began_s <= 10  # virtual time


def test_the_service_has_the_checked_arguments(tmp_path):
    install = "install-helpers", "--unit-directory", tmp_path, "--mirror"
    both, unit = ("127.0.0.1:1", "127.0.0.1:2"), tmp_path / "mirror-tidefs.service"
    command(*install, "--", *both, code=2, says="needs --every")
    command(*install, "--", *both, "--every=15m", "--volume=home")
    assert ":2 --every=900000ms --bandwidth=0 --volume=home" in unit.read_text().replace('"', "")
    command(*install, "--undo")
    assert not unit.exists()


def test_a_lower_keep_asks_before_it_deletes_snapshots(pair):
    def rounds_kept():
        with pair.theirs() as fs:
            return [one.name for one in fs.snapshots("/") if one.name.startswith("mirror-")]

    pair.run("--keep=9")
    pair.run("--keep=3")
    before = rounds_kept()
    pair.run("--keep=1", code=Exit.USAGE, says="snapshots of 2 older rounds of volume v")
    assert rounds_kept() == before
    pair.run("--keep=1", "--yes", says="2 older rounds")
    pair.run("--keep=1")
    assert len(rounds_kept()) == 1
    assert "--yes" in service_arguments([*map(str, pair.both), "--every=1h", "--keep=1"])[1]
