"""People share files whatever their local ids are (docs/spec/people.md)."""

import json
import os
import subprocess

import pytest
from tidefs.tests.capabilities import require
from tidefs.tests.live_cluster import LiveCluster, temporary_stage
from tidefs.tests.mount.team import CLUSTER_IDS, LAB, ME, WORKSTATION_IDS, WORKSTATION_LAB, Team
from tidefs.tests.waiting import wait_until

pytestmark = [pytest.mark.mount, pytest.mark.requires("root")]

ALICE, BOB, CAROL = CLUSTER_IDS.values()
GIT = "git -c user.name=n -c user.email=n@example.org"


@pytest.fixture(scope="module")
def team():
    require(programs=["git", "rsync", "setfacl"])
    with temporary_stage() as stage:
        team = Team(LiveCluster(stage / "tide"))
        try:
            yield team
        finally:
            team.machine.close()


def project_of(team, name, group=LAB):
    """A directory of root's with set-group-id, in which the default ACL lets a group write."""
    project = team.office / name
    project.mkdir()
    os.chown(project, 0, group)
    project.chmod(0o2770)
    subprocess.run(["setfacl", "-dm", f"g:{group}:rwx", project], check=True)
    return project


def owner(path):
    return path.lstat().st_uid, path.lstat().st_gid


def acl_of(path):
    return subprocess.check_output(["getfacl", "-cnpE", path], text=True).split()


def test_three_laptops_and_a_workstation_share_a_project(team):
    project = project_of(team, "project")
    alice = team.mounted("alices", ME, "--user alice", "--mode", "strict")
    bob = team.mounted("bobs", ME, "--user bob", "--mode", "nfs")
    carol = team.mounted("carols", ME, "--user carol", "--mode", "coda")
    team.mounted("station", 0, "--shared", "--mode", "afs")
    bob_there = team.account("station", "bob", WORKSTATION_LAB)
    guest = team.account("station", "guest", WORKSTATION_LAB)  # has Bob's id in the cluster

    people = {"alice": alice, "bob": bob, "carol": carol}
    for name, seat in people.items():
        seat.sh(f"cd project; echo {name} > {name}; install -m 600 {name} {name}.key; sync .")
    alice.sh(f"cd project; git init -q repo; cd repo; echo 1 > f; git add f; {GIT} commit -qm one")
    assert [owner(project / name) for name in people] == [(ALICE, LAB), (BOB, LAB), (CAROL, LAB)]
    files = [f"project/{name}" for name in people]
    assert alice.owners(*files) == [(ME, LAB), (BOB, LAB), (CAROL, LAB)]
    assert bob.owners(*files) == [(BOB, LAB), (ME, LAB), (CAROL, LAB)]
    assert carol.owners(*files) == [(CAROL, LAB), (BOB, LAB), (ME, LAB)]
    there = [WORKSTATION_IDS["alice"], WORKSTATION_IDS["bob"], 2_000_000_000 + CAROL]
    assert bob_there.owners(*files) == [(uid, WORKSTATION_LAB) for uid in there]
    for reader, seat in (*people.items(), ("bob", bob_there), ("guest", guest)):
        for name in people:
            assert seat.is_refused(f"cat project/{name}.key") == (name != reader), (reader, name)
    guest.sh("touch project/guest; sync project")
    assert owner(project / "guest")[0] not in CLUSTER_IDS.values()

    assert alice.sh("git -C project/repo status -s").stdout == ""
    assert bob.is_refused("git -C project/repo status", "dubious ownership")
    commit = f"cd project/repo; echo 2 >> f; {GIT} -c safe.directory='*' commit -qam two"
    bob.sh(commit)
    bob_there.sh(f"{commit}; echo bob >> ../alice")

    carol.sh("ls project; cat project/alice project/carol")
    carol.tidefs("disconnect", carol.point)
    carol.tidefs("umount", carol.point)
    carol.tidefs("mount", carol.address, carol.point, "--mode", "coda")
    carol.sh("cd project; echo carol >> alice; git init -q own; git -C own status")
    assert carol.owners("project/carol", "project/own", "project/alice") == [
        *[(ME, LAB)] * 2,
        (CAROL, LAB),
    ]
    assert not (project / "own").exists()
    carol.tidefs("reconnect", carol.point)
    assert owner(project / "own/.git/HEAD") == (CAROL, LAB)
    assert alice.sh("cat project/alice").stdout == "alice\nbob\ncarol\n"
    assert alice.sh("git -C project/repo log --format=%s").stdout == "two\ntwo\none\n"


@pytest.fixture(scope="module")
def laptop(team):
    return team.mounted("spare", ME, "--user carol")


def test_copies_get_their_group_and_acl_as_on_a_local_disk(team, laptop):
    project = project_of(team, "copies")
    laptop.sh("cd ..; mkdir -p tree/sub; echo 1 > tree/sub/file; ln -s sub tree/link")
    laptop.sh(
        "cd copies; for copy in cp rsync tar; do mkdir $copy; done; cp -a ../../tree/sub/file cp;"
        " rsync -a ../../tree/sub/file rsync; tar -C ../../tree/sub -c file | tar -C tar -xp;"
        " cp -r ../../tree .; chmod 00750 tree; setfacl -m o::x tree; mkdir tree/new; sync ."
    )
    files = [project / name for name in ("cp/file", "rsync/file", "tar/file", "tree/new")]
    assert [*map(owner, files)] == [*[(CAROL, CAROL)] * 2, *[(CAROL, LAB)] * 2]

    laptop.sh(f"cd copies; touch own; setfacl -m u:{CAROL}:r own; cp -a own same; sync .")
    before = acl_of(project / "own")
    assert {f"user:{ALICE}:r--", f"group:{LAB}:rwx"} < {*before}
    laptop.sh("cd copies; getfacl own | setfacl --set-file=- own; sync .")
    assert acl_of(project / "own") == acl_of(project / "same") == before
    assert laptop.is_refused(f"chown {BOB} copies/own", "not permitted")

    laptop.sh("touch outside; sync .")
    assert owner(team.office / "outside") == (CAROL, CAROL)


def test_a_group_shares_by_its_mode_and_an_editor_adds_no_reader(team, laptop):
    project = team.office / "plain"
    project.mkdir()
    for path, mode in ((project, 0o2770), (project / "doc", 0o660), (project / "read", 0o640)):
        if path != project:
            path.write_text("one\n")
        os.chown(path, BOB, LAB)
        path.chmod(mode)
    named = project_of(team, "named") / "doc"
    named.write_text("one\n")
    before = acl_of(project / "doc"), acl_of(named)
    laptop.sh("cat plain/read; sed -i s/one/two/ plain/doc named/doc; sync plain named")
    assert laptop.is_refused("echo >> plain/read")
    assert (owner(project / "doc"), owner(named)) == ((CAROL, LAB), (CAROL, LAB))
    assert (acl_of(project / "doc"), acl_of(named)) == before
    (project / "read").chmod(0o600)
    assert laptop.is_refused("cat plain/read")


def test_the_user_restores_from_the_trash_and_clones(team, laptop):
    laptop.sh("mkdir -p mine/tree; echo 1 > mine/tree/file; sync mine; rm -r mine/tree; sync mine")
    laptop.tidefs("trash", "restore", laptop.point / "mine/tree")
    laptop.tidefs("snapshot", "create", laptop.point / "mine", "one")
    laptop.tidefs("clone", laptop.point / "mine/tree", laptop.point / "mine/clone")
    for name in ("tree", "clone"):
        assert owner(team.office / "mine" / name / "file") == (CAROL, CAROL)


@pytest.mark.parametrize(
    "mode", ["strict", *(pytest.param(mode, marks=pytest.mark.full) for mode in ("nfs", "coda"))]
)
def test_groups_and_limits_change_without_a_remount(team, mode):
    name, gid = f"erin-{mode}", 4000 + len(mode) + ord(mode[0])
    team.admin("user add", name)
    project_of(team, mode, gid).joinpath("plan").write_text("plan\n")
    listed = team.office / f"{mode}.listed"
    listed.touch(0o600)
    subprocess.run(["setfacl", "-m", f"g:{gid}:r", listed], check=True)
    erin = team.mounted(name, ME, f"--user {name}", "--mode", mode)

    def refusals():
        return [erin.is_refused(f"cat {path}") for path in (f"{mode}/plan", listed.name)]

    assert refusals() == [True, True]
    team.admin("user set", name, "--groups", f"{mode}:{gid}")
    wait_until(lambda: refusals() == [False, False])
    erin.sh(f"echo more >> {mode}/plan; sync {mode}/plan")
    team.admin("access set", name, "--read-only")
    wait_until(lambda: erin.is_refused(f": >> {mode}/plan", "Read-only"))
    erin.tidefs("mount", "--takeover", erin.address, erin.point, "--mode", mode)
    assert erin.owners(mode) == [(0, gid)]
    assert erin.is_refused(f"touch {mode}/new", "Read-only")
    team.admin("access set", name, "--read-write")
    wait_until(lambda: erin.sh(f"touch {mode}/new; sync {mode}", check=False).returncode == 0)
    team.admin("user set", name, "--groups", "")
    wait_until(lambda: refusals() == [True, True])


@pytest.mark.full
def test_a_shared_machine_follows_a_new_user_and_a_trusted_one_becomes_shared(team):
    team.mounted("lobby", 0, "--trusted")
    dave = team.account("lobby", "dave")
    (team.office / "daves").touch()
    os.chown(team.office / "daves", 7000, 7000)
    assert dave.owners("daves") == [(7000, 7000)]
    team.admin("access set", "lobby", "--shared")
    team.admin("user add", "dave", "--id", 7000)
    wait_until(lambda: dave.owners("daves")[0][0] == WORKSTATION_IDS["dave"])


@pytest.mark.full
def test_the_next_mount_has_the_limits_that_were_set_meanwhile(team):
    project_of(team, "only").joinpath("inside").touch()
    seat = team.mounted("kiosk", ME, "--user alice --read-only")
    team.admin("access set", "kiosk", "--read-write")
    wait_until(lambda: seat.sh("touch only/inside", check=False).returncode == 0)
    seat.tidefs("umount", seat.point)
    team.admin("access set", "kiosk", "--path", "/only")
    listing = "import sys, tidefs; print(*tidefs.connect(sys.argv[1]).listdir())"
    assert seat.python(listing, seat.address) == "inside\n"
    seat.tidefs("mount", seat.address, seat.point, "--mode", "nfs")
    assert seat.sh("ls").stdout == "inside\n"


PROGRAM = """if True:
    import json, os, sys, fsspec, tidefs
    from tidefs.fs import acl
    with tidefs.connect(sys.argv[1]) as fs:
        fs.put("api/put", b"1")
        fs.mkdir("api/directory")
        fs.chmod("api/put", 0o600)
        fs.put("api/put", b"2")
        fs.chown("api/put", os.getuid(), os.getgid())
        try:
            fs.read_bytes("api/secret")
        except PermissionError:
            found = {entry.name: entry.stat().st_uid for entry in fs.scandir("api")}
        found["named"] = acl.decode(fs.getxattr("api/secret", acl.ACCESS))[1].id
    tide = fsspec.filesystem("tidefs", source=sys.argv[1].partition("@")[2])
    tide.pipe("/api/piped", b"3")
    print(json.dumps(found | {"piped": tide.info("/api/piped")["uid"]}))
"""


@pytest.mark.parametrize("uid", [ME, pytest.param(0, marks=pytest.mark.full)])
def test_programs_act_as_the_user(team, uid):
    project = project_of(team, "api")
    try:
        (project / "secret").touch(0o600)
        subprocess.run(["setfacl", "-m", f"u:{BOB}:-,m::-", project / "secret"], check=True)
        os.chown(project / "secret", uid or ALICE, LAB)
        seat = team.enrol(f"notebook{uid}", uid, "--user", "bob")
        found = json.loads(seat.python(PROGRAM, seat.address))
        assert found.pop("secret") == (BOB if uid else ALICE)
        assert found == dict.fromkeys(("put", "directory", "named", "piped"), uid)
        address = seat.address.partition("@")[2]
        seat.tidefs("cp", "/etc/passwd", f"tidefs://{address}/api/copied")
        assert owner(project / "put") == (BOB, BOB)
        for name in ("directory", "piped", "copied"):
            assert owner(project / name) == (BOB, LAB)
    finally:
        project.rename(f"{project}{uid}")
