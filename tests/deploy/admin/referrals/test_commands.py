"""`tidefs volume link`, `unlink`, `migrate` and `reopen`: results, refusals and interruptions."""

import fcntl
import json
import os
import re
import shlex
import signal
import subprocess
from contextlib import ExitStack

import pytest
import tidefs
from tidefs import admin
from tidefs.deploy.admin.referrals import switch
from tidefs.deploy.machine import probes
from tidefs.fs.attributes import MIRROR_XATTR
from tidefs.fs.messages.referrals import Contact
from tidefs.tests.deploy import several_clusters
from tidefs.tests.deploy.admin.mirror.pairs import after_changes, command, look
from tidefs.tests.deploy.admin.referrals.paused import PausedMigration
from tidefs.tests.deploy.admin.referrals.volume_v import (
    configure,
    create,
    everything,
    files,
    migrate,
    snapshots,
    states,
    volume,
)
from tidefs.tests.live_cluster import call, force_replicas
from tidefs.tests.waiting import wait_until

# --- link ----------------------------------------------------------------------------------------


def test_a_referral_is_listed_and_unlinked(sites):
    member, home, _ = sites
    assert "state" not in volume("list", home, "--json").stdout
    volume("link", home, "w", "--to", member, "--member-volume=v", "--at=/x")
    row = json.loads(volume("list", home, "--json").stdout)["volumes"][-1]
    assert (row["path"], row["state"], row["member_volume"]) == ("/x", "referral", "v")
    volume("list", home, says=f"/x (referral to volume v of {row['member_cluster']})")
    alias = row["member_cluster"].replace("127.0.0.1", "localhost")
    volume("link", home, "w", "--to", alias)
    volume("list", home, says=alias)
    volume("remove", home, "w", "--force", code=1, says="tidefs volume unlink")
    volume("unlink", home, "w")
    assert not states(home)
    with files(member) as fs:
        assert fs.exists("/d/file")


def test_bad_input_changes_nothing(sites):
    one, two, three = sites
    volume("link", two, "v", "--to", one)
    before = [*map(states, sites)]
    for line, says in [
        (f"link {one} w --to {one}", "the same cluster"),
        (f"link {three} w --to {one}", f"{one}: there is no volume w"),
        (f"link {three} v --to {two}", "is itself a referral"),
        (f"link {three} v --to {one} --at /no/such", "there is no directory /no"),
        (f"link {three} v --to {one} --at ''", "cannot be the path"),
        (f"link {three} v --to {one} --at /v --detached", "give either"),
        (f"link {three} 'a b' --to {one} --member-volume v", "letters, digits"),
        (f"link {three} v --to ''", "is empty"),
        (f"link {one} v --to {two}", "has a volume v already"),
        (f"link {two} w --to {one} --member-volume v", "linked already, as volume v"),
        (f"link {two} v --to {three}", "leads to another volume"),
        (f"link {two} v --to {one} --member-volume root", "leads to another volume"),
        (f"link {two} v --to {one} --at /other", "tidefs volume mount"),
        (f"unlink {one} v", "is not a referral"),
        (f"reopen {one} v --force", "neither moving nor a retained copy"),
        (f"migrate {one} w --to {three}", "there is no volume w"),
        (f"migrate {one} root --to {three}", "has the root of the tree"),
        (f"migrate {one} v --to {two}", "has a volume v already"),
        (f"migrate {one} v --to {three}-typo", f"{three}-typo"),
        (f"migrate {one} v --to {three} --from {two}", "correct --from"),
        (f"migrate {one} v --to {three} --bandwidth fast", "--bandwidth"),
        (f"migrate {one} v --to {three} --max-pause 5", "--max-pause"),
        (f"migrate {one} v --to {three} --max-pause 0s", "above 0"),
        (f"set {one} w --accept-unprotected", "there is no volume w"),
        (f"set {two} v --accept-unprotected", "is itself a referral"),
    ]:
        assert volume(*shlex.split(line), code=None, says=says).exit_code, line
    assert [*map(states, sites)] == before


# --- migrate -------------------------------------------------------------------------------------


def test_files_and_settings_move_away_on_and_back(sites, monkeypatch):
    home, one, two = sites
    configure(home)
    wanted = everything(home)
    for target in (one, two, home, one):
        said = migrate(home, target, "--leave-history", "--bandwidth=10MiB").stdout
        assert everything(target) == wanted
    with tidefs.connect(home) as fs:
        fs.remove("/v/d/file")
    with files(one) as fs:
        assert not fs.listdir("/d")
        assert not fs.exists("/.trash")
    assert not [name for each in sites for name in snapshots(each) if "mirror" in name]
    command(*shlex.split(re.search("`tidefs (.*?)`", said)[1]), "--yes")
    assert states(home) == {"v": "referral", "v.moved-1": "retained"}
    volume("link", home, "w", "--to", two, "--member-volume=v.moved-1", code=1, says="retained")
    (point := two.parent / "retained").mkdir()
    monkeypatch.setattr(probes, "fuse_prerequisites", lambda: None)  # nothing is mounted
    command("mount", two, point, "--volume=v.moved-1", code=1, says="only its snapshots")
    volume("reopen", two, "v.moved-1", "--writable", says="can write to it again")
    with files(two, "v.moved-1") as fs:
        assert look(fs, "") == wanted[0]


def test_what_would_fail_late_is_refused_before_the_copy(sites):
    home, one, two = sites
    volume("create", home, "inner", "--at=/v/d/inner")
    migrate(home, one, "--force", code=1, says="would lose their paths: inner")
    volume("remove", home, "inner", "--yes")
    command("mirror", "run", home, two, "--volume=v")
    migrate(two, one, "--force", code=1, says="is the target of a mirror")
    volume("migrate", two, "tidefs-mirror", "--to", one, code=1, says="must stay there")
    force_replicas(home, "v", 2)
    migrate(home, one, "--leave-history", code=1, says="has 1 chunkserver")
    assert not states(one)
    volume("create", one, "v.incoming", "--detached")
    migrate(home, one, "--leave-history", code=1, says="not a detached copy of this volume")


def test_a_target_that_cannot_reach_the_home_gets_no_data(sites, monkeypatch):
    async def elsewhere(site):
        return Contact(site.cluster, [f"unix:{sites[0]}/none"], False)

    monkeypatch.setattr(switch, "contact_at", elsewhere)
    migrate(*sites[:2], code=3, says="must be able to connect")
    with files(sites[1], "v.incoming") as fs:
        assert not fs.listdir("/")


def test_snapshots_and_trash_refuse_early_and_after_the_freeze(sites):
    home, one, two = sites
    paused = PausedMigration("begun", home, "v", "--to", one)
    with admin.connect(home) as cluster, files(home) as fs:
        cluster.create_snapshot("/v/d", "mine")
        fs.remove("/d/file")
    code, late = paused.resume()
    assert (code, states(home)) == (1, {"v": "active"})
    for said in (late, migrate(home, two, "--force", code=1).output):
        assert "d/.snapshots/mine" in said
        assert ".trash/" in said
    assert not states(two)
    migrate(home, one, "--leave-history")
    assert (snapshots(home), snapshots(one)) == (["mine"], [])


@pytest.mark.mount
def test_writers_locks_and_mounts_refuse_by_name(clusters, sites):
    home, one, _ = sites
    point = clusters[0].mount("of-v", "--volume=v")
    with open(point / "d/file", "r+b") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        said = migrate(home, one, code=4, says="has not moved").output
        for use in ("d/file is open for writing", "d/file is locked", "is the root of a mount"):
            assert re.search(rf"{use}: client process \d+ on {os.uname().nodename}", said), said
    migrate(home, one, "--force", says="has moved")
    clusters[0].umount(point)


@pytest.mark.mount
def test_old_snapshots_are_read_while_the_retained_copy_stays_closed(clusters, sites, stage):
    home, one, _ = sites
    with admin.connect(home) as cluster, files(home) as fs:
        fs.put("/d/old", b"old")
        cluster.create_snapshot("/v", "top")
        cluster.create_snapshot("/v/d", "below")
        fs.remove("/d/old")
    migrate(home, one, "--leave-history")
    listed = json.loads(call("snapshot", "list", home, "--json").stdout)["snapshots"]
    paths = {each["name"]: each["path"] for each in listed}
    (old := stage / "old").mkdir()

    def mount(snapshot, **expected):
        return call("mount", home, old, "--volume=v.moved-1", "--snapshot", snapshot, **expected)

    for name, file in (("top", "d/old"), ("below", "old")):
        mount(f"{paths[name]}@{name}")
        assert (old / file).read_text() == "old"
        with pytest.raises(OSError, match="Read-only"):
            (old / file).write_text("new")
        call("umount", old)
    assert "tidefs snapshot list" in mount("/d@below", check=False).stderr
    assert states(home)["v.moved-1"] == "retained"


@pytest.mark.mount
@pytest.mark.requires("mounts")
def test_old_references_cannot_write_to_a_reopened_copy(clusters, sites, stage):
    home, one, _ = sites
    point, bound = clusters[0].mount("whole"), stage / "bound"
    bound.mkdir()
    with ExitStack() as stack:
        stack.callback(clusters[0].umount, point)
        subprocess.run(["mount", "--bind", point / "v/d", bound], check=True)
        stack.callback(subprocess.run, ["umount", "--lazy", bound], check=True)
        working_directory = os.open(point / "v/d", os.O_PATH)
        stack.callback(os.close, working_directory)

        def append(path):
            with open(path, "ab", buffering=0) as file:
                file.write(b"work")

        def check_refused():
            for directory in (f"/proc/self/fd/{working_directory}", bound):
                for change, name in ((os.mkdir, "new"), (append, "new"), (append, "file")):
                    with pytest.raises(OSError, match=r"Stale file handle|Read-only"):
                        change(f"{directory}/{name}")

        migrate(home, one)
        check_refused()
        volume("reopen", home, "v.moved-1", says="retired, so it is read-only")
        check_refused()
        volume("mount", home, "v.moved-1", "/old")
        assert os.listdir(point / "old/d") == ["file"]
        check_refused()
    rows = json.loads(volume("list", home, "--json").stdout)["volumes"]
    assert [row["role"] for row in rows if row["name"] == "v.moved-1"] == ["retired"]
    volume("reopen", home, "v.moved-1", "--writable", says="can write to it again")
    with files(home, "v.moved-1") as fs:
        fs.mkdir("/d/new")


def test_the_freeze_is_tried_again_for_a_writer(sites, monkeypatch):
    monkeypatch.setattr(switch, "FREEZE_ATTEMPTS", 2)
    with tidefs.connect(sites[0]) as fs, fs.open("/v/d/file", "r+b"):
        migrate(*sites[:2], code=4, says="trying again")


def test_the_settings_of_an_aborted_switch_do_not_hinder_the_next(sites):
    home, one, _ = sites
    configure(home)
    paused = PausedMigration("configured", home, "v", "--to", one, "--leave-history")
    volume("list", home, says="/v (moving to another cluster)")
    volume("reopen", home, "v", code=4, says="lost for good")
    code, said = paused.interrupt()
    assert (code, said.splitlines()[-1]) == (130, "Volume v has not moved")
    with admin.connect(home) as cluster, files(home) as fs:
        cluster.set_volume("v", bytes_max=0, mode="")
        cluster.set_quota("v", user=os.getuid(), inodes_max=0)
        cluster.set_schedule("/v/d", daily=0)
        fs.removexattr("/", "user.note")
        for name in "abc":
            fs.put(f"/{name}", os.urandom(500_000))
    wanted = everything(home)
    migrate(home, one, "--leave-history")
    assert everything(one) == wanted
    assert not snapshots(one)


def test_a_silent_target_ends_the_pause(clusters, sites, monkeypatch):
    monkeypatch.setattr(switch, "SILENCE_S", 3)
    (home, one, _), leader = sites, clusters[1].leader()
    paused = PausedMigration("frozen", home, "v", "--to", one)
    os.kill(leader, signal.SIGSTOP)
    try:
        wait_until(lambda: states(home) == {"v": "active"})
    finally:
        os.kill(leader, signal.SIGCONT)
    code, said = paused.outcome()
    assert code == 3, said
    assert f"{one} has not answered" in said
    assert "unfinished migration" in call("status", one, check=False).stdout
    volume("link", home, "v.incoming", "--to", one, code=1, says="incomplete copy")


def test_a_source_that_is_reopened_by_force_stays(sites):
    home, one, _ = sites
    paused = PausedMigration("frozen", home, "v", "--to", one)
    volume("reopen", home, "v", "--force")
    code, said = paused.resume()
    assert code
    assert "has not moved" in said
    assert states(home) == {"v": "active"}


def test_an_interruption_after_the_commit_reports_the_move(sites):
    home, one, _ = sites
    paused = PausedMigration("prepared", home, "v", "--to", one)
    wait_until(lambda: states(home)["v"] == "referral")
    code, said = paused.interrupt()
    assert code == 0
    assert "has moved" in said


@pytest.mark.parametrize("goes_on", [False, True])
def test_what_a_command_leaves_after_the_vote_is_harmless(sites, tmp_path, goes_on):
    home, one, two = sites
    PausedMigration("prepared", home, "v", "--to", one).kill()
    wait_until(lambda: states(one).get("v") == "active")
    with files(one) as fs:
        fs.put("/newer", b"work")
    wanted = everything(one)
    if goes_on:
        migrate(home, two)
        assert states(one) == {"v.moved-1": "retained"}
    else:
        for verb in ("status", "promote"):
            command("mirror", verb, one, code=1, says="is not the target of a mirror")
        command("mirror", "run", home, one, "--volume=v", "--overwrite", code=None)
        call("backup", "run", one, "--", "sh", "-c", f"cat > {tmp_path}/{{part}}")
        assert "v.moved-1" in migrate(home, one, says=f"is in {one} already").stdout
        assert "v.migration" not in states(one)
        assert not snapshots(home) + snapshots(one)
    assert everything(two if goes_on else one) == wanted


@pytest.mark.parametrize("lost", ["source", "target"])
def test_a_cluster_is_lost_after_the_commit(stage, lost):
    clusters = several_clusters.start(stage, 3)
    home, source, target = (one.directory for one in clusters)
    create(source)
    configure(source)
    wanted = everything(source)[0]
    volume("link", home, "v", "--to", source)
    before = volume("list", home).stdout
    paused = PausedMigration("configured", home, "v", "--to", target, "--force", "--leave-history")
    os.kill(clusters[1].leader(), signal.SIGKILL)
    paused.release()
    wait_until(lambda: volume("list", home).stdout != before)
    paused.kill()
    if lost == "source":
        assert states(target)["v.incoming"] == "arriving"
        volume("reopen", target, "v.incoming", "--force", says="reopened volume v in")
    else:
        clusters[2].down("--force")
        clusters[1].up()
        reopen = "reopen", source, "v.moved-1", "--writable"
        wait_until(lambda: not volume(*reopen, code=None).exit_code)
        volume("unlink", home, "v")
        volume("link", home, "v", "--to", source, "--member-volume=v.moved-1")
    migrate(home, home, "--leave-history")
    assert everything(home)[0] == wanted


def test_the_copy_never_has_the_mark_of_the_lag_check(sites):
    names = []

    async def note(request):
        names.append(getattr(request, "name", None))

    with after_changes(note):
        migrate(*sites[:2])
    assert "v.incoming" in names
    assert MIRROR_XATTR not in names


# --- secured clusters ----------------------------------------------------------------------------


def token_in(done):
    return re.search(r"[a-z2-7]{40}@\S+", done.stdout)[0]


@pytest.mark.mount
def test_access_to_a_secured_member_cluster(stage, monkeypatch):
    home, member, point = stage / "home", stage / "member", stage / "mnt"
    monkeypatch.setenv("XDG_CONFIG_HOME", str(stage / "user"))
    for one in (home, member):
        call("up", one, "--chunkservers=1", "--address=127.0.0.1")
    create(member)
    volume("link", home, "v", "--to", member, says=f"tidefs access add {member} NAME")
    point.mkdir()
    invitation = token_in(call("access", "add", home, "laptop", "--trusted"))
    call("mount", invitation, point)
    with pytest.raises(PermissionError):
        os.listdir(point / "v")
    said = " ".join(call("status", point, check=False).stdout.split())
    grant, enrol = re.search("ask its owner for `tidefs (.*?)`.*?`tidefs (.*?)`", said).groups()
    token, _, address = token_in(call(*shlex.split(grant))).partition("@")
    call(*shlex.split(enrol.replace("TOKEN", token)))
    wait_until(lambda: os.path.exists(point / "v/d/file"))

    call("access", "add", member, "whole", "--volume=v")
    call("access", "add", member, "part", "--path=/v/d")
    volume("unlink", home, "v")
    volume("link", home, "v", "--to", address)
    migrate(home, home, code=5, says="--from")
    migrate(home, home, "--from", member, code=1, says="limited to this volume, of part, whole:")
    remote_home = invitation.partition("@")[2]
    migrate(remote_home, remote_home, "--force")
    assert os.listdir(point / "v/d") == ["file"]
