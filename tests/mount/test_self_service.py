"""Users without an identity, and those of personal machines, get their status, quota and trash."""

import json

import pytest
from tidefs import admin
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.live_cluster import LiveCluster, temporary_stage
from tidefs.tests.mount.team import CLUSTER_IDS, ME, WORKSTATION_LAB, Team

pytestmark = [pytest.mark.mount, pytest.mark.full]

CAROL = CLUSTER_IDS["carol"]


@pytest.fixture(scope="module")
def cluster():
    with temporary_stage() as stage:
        yield LiveCluster(stage / "tide")


@pytest.fixture(scope="module")
def team(cluster):
    team = Team(cluster)
    try:
        team.admin("volume create", "home", "--quota", "1GiB")
        (team.office / "home").chmod(0o1777)
        team.admin("quota set", "home", "--default", "--files", 2)
        team.admin("quota set", "home", "--group", "lab", "--bytes", "1MiB")
        yield team
    finally:
        team.machine.close()


def guest_of(team, host, kind, name, *groups):
    """An account on a new machine that root has mounted. It cannot read root's identity."""
    team.mounted(host, 0, kind)
    return team.account(host, name, *groups)


@pytest.fixture(scope="module")
def bob(team):
    return guest_of(team, "workstation", "--shared", "bob", WORKSTATION_LAB)


def quotas(seat, *arguments):
    rows = json.loads(seat.tidefs("quota", "list", *arguments, "--json").stdout)["quotas"]
    return [(row["kind"], row["name"], row["inodes"], row["inodes_max"]) for row in rows]


@pytest.mark.ci
def test_a_user_of_roots_mount_gets_the_status_but_no_quota_of_others(team):
    alice = guest_of(team, "office", "--trusted", "alice")
    team.admin("quota set", "root", "--user", "carol", "--files", 1)
    (team.office / "full").touch()
    team.machine.root("chown", CAROL, alice.point / "full")
    assert "quota of user carol in volume root is nearly used" in team.admin("status")
    said = alice.tidefs("status", alice.point).stdout
    assert said.startswith(f"{alice.point}: healthy")
    assert "chunkserver" in said
    assert "quota" not in said
    assert [row[0] for row in quotas(alice, alice.point)] == ["user"]


def test_an_unknown_name_is_a_value_error(cluster, team):
    with pytest.raises(ValueError, match="have no user 'nobody here'"):
        admin.set_quota(cluster.directory, "home", user="nobody here", bytes_max=1)


def test_the_default_quota_limits_a_user_who_sees_it(team, bob):
    bob.sh("touch home/1 home/2")
    assert bob.is_refused("touch home/3", "quota exceeded")
    own = [("user", "bob", 2, 2), ("group", "lab", 0, 0)]
    assert quotas(bob, bob.point / "home/1") == [*own, ("volume", "", 3, 0)]
    assert "2 (default)" in team.admin("quota list", "home")
    assert "user bob in volume home" in team.admin(
        "quota set", "home", "--user", "bob", "--files", 3
    )
    bob.sh("touch home/3")
    assert quotas(bob, bob.point, "home") == [("user", "bob", 3, 3), own[1]]


def test_the_user_of_a_personal_machine_serves_herself_in_a_subdirectory(team):
    (project := team.office / "home/project").mkdir()
    project.chmod(0o777)
    carol = team.mounted("laptop", ME, "--user carol", "--path", "/home/project")
    carol.sh("echo draft > text; sync text .; rm text")
    (row,) = json.loads(carol.tidefs("trash", "list", carol.point, "--json").stdout)["deleted"]
    assert (row["deleter"], row["deleted_by"]) == (ME, "carol"), "the id 1000 is alice's"
    carol.tidefs("versions", carol.point / "text", "--restore", 1)
    assert ((project / "text").read_text(), (project / "text").stat().st_uid) == ("draft\n", CAROL)
    assert quotas(carol, carol.point)[:2] == [("user", "carol", 1, 2), ("group", "lab", 0, 0)]
    listing = carol.tidefs("ls", "-l", f"tidefs://{carol.address}/home/project").stdout
    assert listing.split()[2:4] == ["carol", "carol"]


def test_a_user_is_told_when_the_servers_are_down(cluster, team, bob):
    cluster.umount(team.office)
    cluster.down("--force")
    done = bob.tidefs("status", bob.point, check=False)
    assert done.returncode == Exit.UNREACHABLE
    assert "no answer from its servers" in done.stdout
    assert "token" not in done.stdout
