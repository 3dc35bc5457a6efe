"""Invitations, and joins that fail. All machines are directories on one host, so they have equal
host names."""

import os

import pytest
from tidefs.deploy.admin.access import invitations, joining
from tidefs.deploy.admin.leader.leader_client import call_leader
from tidefs.deploy.admin.leader.sources import parse_source
from tidefs.deploy.admin.leader.target import Target
from tidefs.deploy.local_cluster import access, data_directories
from tidefs.deploy.local_cluster.cluster import make_directory, open_cluster
from tidefs.deploy.local_cluster.cluster_directory import JOINING_KEY
from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.access.keyring import Keyring
from tidefs.fs.messages.access import ListAccess
from tidefs.tests.deploy.hosts import invitation_in, spare_address
from tidefs.tests.deploy.recovery_steps import refused, says
from tidefs.tests.live_cluster import call

pytestmark = [pytest.mark.slow, pytest.mark.timeout(200)]


class Killed(BaseException):
    """The command ends without cleaning up."""


@pytest.fixture
def invitation(embedded):
    return invitation_in(embedded.up("--address", "127.0.0.1").stdout)


def invite(cluster, *words):
    return invitation_in(call("invite", cluster.directory, *words).stdout)


def enrol(invitation, directory):
    """The steps of `tidefs join` before it starts the servers."""
    token, addresses = joining.split_token(invitation)
    source = parse_source(addresses)
    return joining.join_servers(token, source.addresses, make_directory(directory), "")


def machines(cluster):
    accesses = call_leader(Target(str(cluster.directory)), ListAccess()).accesses
    return [record.name for record in accesses if record.servers and not record.token]


def states(cluster):
    return sorted(server["state"] for server in cluster.status()["servers"])


def kill_join(monkeypatch, step, invitation, directory):
    owner, name, completes = step
    real = getattr(owner, name)

    def fatal(*arguments):
        if completes:
            real(*arguments)
        raise Killed

    with monkeypatch.context() as patch:
        patch.setattr(owner, name, fatal)
        with pytest.raises(Killed):
            enrol(invitation, directory)


STEPS = {
    "the key is stored": (joining, "replace_file_blocking", True),
    "the reply is lost": (Keyring, "store", False),
    "the identity is stored": (Keyring, "store", True),
    "the authority is stored": (access, "adopt_authority", True),
    "the metaserver is formatted": (data_directories, "format_new", True),
    "the chunkserver is formatted": (data_directories, "format_new_chunkservers", True),
    "cluster.toml is written": (joining, "write", True),
    "the directories are renamed": (data_directories, "rename_new", True),
}


@pytest.mark.usefixtures("invitation")
@pytest.mark.parametrize("step", STEPS)
def test_a_killed_join_is_repeated_with_its_token(step, embedded, stage, monkeypatch):
    token = invite(embedded, "beta")
    kill_join(monkeypatch, STEPS[step], token, beta := stage / "beta")
    assert "is a spare" in call("join", token, beta).stdout
    assert (machines(embedded), states(embedded)) == (["beta"], ["leader", "spare", "up", "up"])
    assert not [*beta.glob(JOINING_KEY), *beta.glob("new-*")]
    refused(Exit.MISSING_PREREQUISITE, "used already", "join", token, stage / "other")


@pytest.mark.parametrize("is_new", [False, True], ids=["same invitation", "new invitation"])
def test_a_failed_join_leaves_no_second_access(is_new, embedded, invitation, stage, monkeypatch):
    kill_join(monkeypatch, STEPS["the chunkserver is formatted"], invitation, stage / "beta")
    first = machines(embedded)
    refused(Exit.FOREIGN, "repeat that command", "up", stage / "beta")
    call("join", invite(embedded) if is_new else invitation, stage / "beta")
    assert (machines(embedded), states(embedded)) == (first, ["leader", "spare", "up", "up"])


def test_an_invitation_admits_several_machines_and_five_have_a_metaserver(
    embedded, invitation, stage
):
    joined = [enrol(invitation, stage / f"machine{number}") for number in range(2, 7)]
    assert [len(cluster.file.members) for cluster in joined] == [2, 2, 2, 2, 1]
    assert [member.name for member in joined[-1].file.members] == ["chunk-1"]
    host = os.uname().nodename
    assert sorted(machines(embedded)) == [f"{host}-{number}" for number in range(2, 7)]


def test_an_invitation_expires(embedded, stage, monkeypatch):
    embedded.up("--address", "127.0.0.1")
    monkeypatch.setattr(invitations, "VALID_HOURS", 0)
    expired = invitation_in("\n".join(invitations.invite_machines(Target(str(embedded.directory)))))
    refused(Exit.MISSING_PREREQUISITE, "has expired: `tidefs invite`", "join", expired, stage / "b")
    assert machines(embedded) == []


def test_withdrawn_invitations_admit_nobody(embedded, invitation, stage):
    second = invite(embedded)
    enrol(invitation, stage / "early")
    assert says("2 invitations withdrawn", "invite", embedded.directory, "--withdraw")
    for token in (invitation, second):
        refused(Exit.MISSING_PREREQUISITE, "withdrawn", "join", token, stage / "late")
    assert len(machines(embedded)) == 1


def test_a_removed_machine_cannot_return_with_its_invitation(embedded, invitation, stage):
    other = invite(embedded)
    enrol(invitation, stage / "beta")
    call("access", "remove", embedded.directory, *machines(embedded))
    refused(Exit.MISSING_PREREQUISITE, "withdrawn", "join", invitation, stage / "again")
    enrol(other, stage / "gamma")


@pytest.mark.mount
def test_tokens_for_servers_and_for_mounts_are_not_exchangeable(embedded, invitation, stage):
    (point := stage / "mnt").mkdir()
    refused(Exit.USAGE, "is for `tidefs join`", "mount", invitation, point)
    said = call("access", "add", embedded.directory, "laptop", "--trusted").stdout
    token = next(word for word in said.split() if "@" in word)
    refused(Exit.USAGE, "is for `tidefs mount`", "join", token, stage / "beta")
    call("mount", token, point)


@pytest.mark.usefixtures("invitation")
def test_a_second_invite_does_not_cut_off_a_chunkserver(embedded, stage):
    call("join", invite(embedded, "beta", "--chunkserver"), stage / "beta")
    refused(Exit.BUSY, "tidefs retire", "invite", embedded.directory, "beta", "--chunkserver")
    call("restart", stage / "beta")
    assert states(embedded) == ["leader", "up", "up"]


def test_cluster_add_takes_a_list_of_several_servers(embedded, invitation, stage):
    spares = [spare_address(call("join", invitation, stage / name).stdout) for name in "bc"]
    assert states(embedded).count("spare") == 2, "one machine gains nothing from more voters"
    said = call("cluster", "add", embedded.directory, "--address", ",".join(spares)).stdout
    assert "has 3 members" in said
    assert states(embedded).count("follower") == 2
    assert open_cluster(stage / "b").running()
