"""``tidefs cluster`` against a scripted group: output, refusals and changes of leader."""

import json
import signal
import subprocess
import sys

import pytest
import trio
from click.testing import CliRunner
from msgspec.structs import replace
from tidefs.deploy.admin.leader import group_view, leader_client, target
from tidefs.deploy.admin.leader.group_view import GroupObserver
from tidefs.deploy.admin.leader.rpc_client import ConnectionSettings, run_with_client
from tidefs.deploy.admin.servers import membership
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.deploy.local_cluster import member_slots
from tidefs.deploy.local_cluster.cluster import make_directory, open_or_create
from tidefs.deploy.local_cluster.cluster_file import EMBEDDED, read
from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.access.rights import refusal_error
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.base import Done
from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.messages.meta import GetStatus
from tidefs.fs.messages.raft import (
    ChangeMembers,
    GetDigest,
    GetMember,
    GetMetrics,
    TransferLeadership,
)
from tidefs.tests import patient_clock
from tidefs.tests.deploy.fake_group import CLUSTER, FakeGroup


@pytest.fixture
def group_of(tmp_path, monkeypatch):
    """Create a group: ``group_of(3, joining=2)``. The group and its clients use the same clock."""
    monkeypatch.setattr(trio, "run", patient_clock.run)
    monkeypatch.setattr("tidefs.fs.ports.real.RealClock", patient_clock.PatientClock)
    made = []

    def make(size, joining=0):
        group = FakeGroup(tmp_path, size, joining)
        made.append(group)
        return group.__enter__()

    yield make
    for group in made:
        group.__exit__()


def run(command, group, *arguments, of=1):
    """``tidefs cluster COMMAND`` with the address of one member."""
    source = group.members[of - 1].address
    return CliRunner().invoke(tidefs, ["cluster", command, source, *map(str, arguments)])


def refused(exit_code, command, group, *arguments):
    """Return the one-line error of a command that must fail without requesting a member change."""
    result = run(command, group, *arguments)
    assert result.exit_code == exit_code, result.output
    assert len(result.output.splitlines()) == 1, result.output
    assert not any(isinstance(one, ChangeMembers) for m in group.members for one in m.asked)
    return result.output


def report_of(group, *arguments, of=1):
    result = run("status", group, "--json", *arguments, of=of)
    return json.loads(result.output), result.exit_code


class TestStatus:
    """The output of the status commands."""

    def test_one_address_shows_all(self, group_of):
        group = group_of(3)
        report, exit_code = report_of(group, of=2)
        assert exit_code == Exit.OK
        assert report["healthy"]
        assert report["leader"] == group.members[0].id
        roles = {one["id"]: one["role"] for one in report["members"]}
        assert sorted(roles.values()) == ["follower", "follower", "leader"]
        first = report["members"][0]
        assert first["pid"] == 4_000_001
        assert (first["term"], first["commit"], first["applied"]) == (3, 100, 100)
        assert all(one["vote"] for one in report["members"])

    def test_text_output(self, group_of):
        group = group_of(3)
        group.members[1].match = 90
        lines = run("status", group).output.splitlines()
        assert "healthy" in lines[0]
        row = next(line for line in lines if group.members[1].id in line)
        assert row.split()[2:7] == ["4000002", "follower", "3", "100", "100"]
        assert row.split()[7] == "10", "its lag"

    def test_a_member_that_is_down(self, group_of):
        group = group_of(3)
        group.members[2].stop()
        report, exit_code = report_of(group)
        assert exit_code == Exit.FAILURE
        down = next(one for one in report["members"] if one["id"] == group.members[2].id)
        assert (down["role"], down["pid"]) == ("down", 0)
        assert group.members[2].id in report["problems"][0]

    def test_a_member_that_only_the_leader_cannot_reach(self, group_of):
        group = group_of(3)
        status = group.cluster_status()
        status.servers[2] = replace(status.servers[2], state="down")
        group.cluster_status = lambda: status
        report, exit_code = report_of(group)
        assert exit_code == Exit.FAILURE
        assert "does not answer the leader" in report["problems"][0]

    def test_an_unresponsive_member(self, group_of, monkeypatch):
        monkeypatch.setattr(group_view, "VIEW_TIMEOUT_MS", 100)
        group = group_of(3)
        group.members[2].rules[GetMember] = lambda member, request: None
        report, exit_code = report_of(group)
        assert exit_code == Exit.FAILURE
        assert "does not answer" in report["problems"][0]

    def test_no_leader_and_no_majority(self, group_of):
        group = group_of(3)
        group.elect(0)
        group.members[1].stop()
        group.members[2].stop()
        report, exit_code = report_of(group)
        assert exit_code == Exit.FAILURE
        assert report["leader"] == ""
        assert "1 of 3 answer, and a majority is 2" in report["problems"][0]

    def test_an_unresponsive_majority_is_not_waited_for(self, group_of, monkeypatch):
        """`tidefs status` polls only once, because no leader can be elected without a majority."""
        monkeypatch.setattr(group_view, "VIEW_TIMEOUT_MS", 100)
        monkeypatch.setattr(group_view, "STATUS_TIMEOUT_MS", 1_000_000)
        group = group_of(3)
        group.elect(0)
        for one in group.members[1:]:
            one.rules[GetMember] = lambda member, request: None
        result = CliRunner().invoke(tidefs, ["status", group.members[0].address])
        assert result.exit_code == Exit.UNREACHABLE
        assert "1 of 3 answer, and a majority is 2" in result.output
        assert "the network" in result.output
        assert "cluster recover" not in result.output

    def test_status_follows_a_transfer_of_the_leadership(self, group_of):
        group = group_of(3)

        def hand_over(member, request):
            group.elect(2)
            return TideError(Code.NOT_LEADER, "this metaserver does not lead any more")

        group.members[0].rules[GetStatus] = hand_over
        result = CliRunner().invoke(tidefs, ["status", group.members[0].address])
        assert result.exit_code == Exit.OK, result.output

    def test_a_lost_majority_has_its_own_remedy(self, group_of):
        group = group_of(3)
        group.elect(0)
        for one in group.members[1:]:
            one.stop()
        result = CliRunner().invoke(tidefs, ["status", group.members[0].address, "--json"])
        (alert,) = json.loads(result.output)["alerts"]
        assert alert["cause"] == "no metaserver can lead: 1 of 3 answer, and a majority is 2"
        assert "tidefs cluster recover" in alert["remedy"]

    def test_a_leader_that_only_its_followers_reach(self, group_of):
        group = group_of(3)
        group.members[0].stop()
        report, _ = report_of(group, of=2)
        assert f"the leader, metaserver {group.members[0].id}, does not" in report["problems"][0]

    def test_a_down_member_is_healthy_only_in_maintenance(self, group_of):
        group = group_of(5)
        planned = replace(group.cluster_status(), in_maintenance=[3])
        group.members[0].rules[GetStatus] = lambda member, request: planned
        group.members[2].stop()
        report, exit_code = report_of(group)
        assert exit_code == Exit.OK
        assert [one["role"] for one in report["members"] if one["in_maintenance"]] == ["down"]
        assert "is in maintenance and does not answer" in run("status", group).output
        group.members[3].stop()
        assert report_of(group)[1] == Exit.FAILURE

    def test_a_member_with_a_full_disk(self, group_of):
        group = group_of(3)
        group.members[2].spare_bytes = -5 * 2**20 - 1
        report, exit_code = report_of(group)
        assert exit_code == Exit.FAILURE
        assert f"of {group.members[2].id} is full: free 6 MiB" in report["problems"][0]
        result = CliRunner().invoke(tidefs, ["status", group.members[0].address])
        assert result.exit_code == Exit.FAILURE
        assert f"of metaserver {group.members[2].id} is full: free 6 MiB" in result.output

    def test_no_member_is_reachable(self, group_of):
        group = group_of(1)
        group.members[0].stop()
        report, exit_code = report_of(group)
        assert exit_code == Exit.UNREACHABLE
        assert not report["reachable"]

    def test_the_leader_with_the_higher_term_counts(self, group_of):
        group = group_of(3)
        group.members[0].claims, group.members[0].term = "leader", 3
        group.elect(2)
        report, exit_code = report_of(group)
        assert exit_code == Exit.FAILURE
        assert report["leader"] == group.members[1].id
        assert "still acts as the leader of term 3" in report["problems"][0]

    def test_a_server_that_waits_to_join(self, group_of):
        group = group_of(1, joining=1)
        source = ",".join(one.address for one in group.members)
        result = CliRunner().invoke(tidefs, ["cluster", "status", source])
        assert result.exit_code == Exit.FAILURE
        assert "is not a member of the group" in result.output


def test_a_member_whose_address_was_reused_is_down(group_of):
    """A new member has replaced a lost member, and uses its port."""
    group = group_of(3)
    lost = ServerAddress(9, "here", [group.members[2].address])

    async def look(client):
        return await GroupObserver(client, [lost, group.members[0].place], []).observe()

    view = run_with_client(ConnectionSettings(CLUSTER), look)
    assert view.find(9).status is None
    assert f"is now the address of server {group.members[2].id}" in view.find(9).why
    assert view.up() == {1, 2, 3}


def test_a_member_that_never_joined_is_dropped(tmp_path, group_of, monkeypatch):
    """The remains of an interrupted addition are removed without a request to the group."""
    group = group_of(1)
    cluster, _ = open_or_create(make_directory(tmp_path / "tide"), EMBEDDED)
    new = member_slots.add_members(cluster, 2)
    (first,) = [one for one in cluster.file.of("metaserver") if not one.joining]
    group.members[0].server = first.server
    group.voters, group.leader = [first.server], first.server
    observer = [ServerAddress(first.server, "here", [group.members[0].address])]
    monkeypatch.setattr(
        target,
        "observer_of",
        lambda _, client, on_view: GroupObserver(client, observer, [], on_view=on_view),
    )
    monkeypatch.setattr(
        target, "connection_settings_of", lambda cluster: ConnectionSettings(CLUSTER)
    )
    words = ["cluster", "remove", str(cluster.directory), *(one.name for one in new)]
    result = CliRunner().invoke(tidefs, words)
    assert result.exit_code == 0, result.output
    assert not group.members[0].asked
    assert [one.name for one in read(cluster.directory).of("metaserver")] == ["meta-1"]


class TestVerify:
    """Comparison of the states of the members."""

    def test_equal_states(self, group_of):
        report, exit_code = report_of(group_of(3), "--verify")
        assert exit_code == Exit.OK
        assert report["verification"]["agree"] is True
        assert len(report["verification"]["digests"]) == 3

    def test_different_states(self, group_of):
        group = group_of(3)
        group.members[2].digest = 8
        report, exit_code = report_of(group, "--verify")
        assert exit_code == Exit.FAILURE
        assert report["verification"]["agree"] is False
        assert "the states differ after log entry 100" in report["problems"][0]

    def test_a_member_never_catches_up(self, group_of, monkeypatch):
        monkeypatch.setattr("tidefs.deploy.admin.servers.state_digests.VERIFY_PAUSE_MS", 0)
        group = group_of(3)
        group.members[2].applied = 99
        report, exit_code = report_of(group, "--verify")
        assert exit_code == Exit.FAILURE
        assert report["verification"]["agree"] is None
        assert "could not be compared" in report["problems"][0]

    def test_a_member_catches_up_during_verification(self, group_of, monkeypatch):
        monkeypatch.setattr("tidefs.deploy.admin.servers.state_digests.VERIFY_PAUSE_MS", 0)
        group = group_of(3)
        late = group.members[2]
        late.applied = 97
        answer = late._answer

        def rising(member, request):
            member.applied = min(100, member.applied + 1)
            return answer(request)

        late.rules[type(members_digest())] = rising
        report, _ = report_of(group, "--verify")
        assert report["verification"]["agree"] is True

    def test_a_single_member_passes(self, group_of):
        report, exit_code = report_of(group_of(1), "--verify")
        assert exit_code == Exit.OK
        assert report["verification"]["agree"] is True


def members_digest():
    from tidefs.fs.messages.raft import GetDigest  # noqa: PLC0415

    return GetDigest()


class TestAdd:
    """Adding members that run on other machines."""

    def test_two_members_are_added(self, group_of):
        group = group_of(1, joining=2)
        new = [f"--address={one.address}" for one in group.members[1:]]
        result = run("add", group, *new)
        assert result.exit_code == 0, result.output
        assert group.voters == [1, 2, 3]
        assert "survives the loss of 1" in result.output
        again = run("add", group, *new)
        assert again.exit_code == 0, "to repeat it does no harm"

    def test_an_even_number_is_refused(self, group_of):
        group = group_of(1, joining=1)
        words = refused(Exit.USAGE, "add", group, f"--address={group.members[1].address}")
        assert "survive no more failures than 1" in words
        assert "adding 1 to a group of 1: the number of metaservers must be odd" in words
        assert "use 1 or 3" in words

    def test_a_server_that_is_not_waiting_to_join_is_refused(self, group_of, tmp_path_factory):
        group = group_of(1)
        with FakeGroup(tmp_path_factory.mktemp("other"), 3) as other:
            new = [f"--address={one.address}" for one in other.members[1:]]
            assert "--format --join" in refused(Exit.USAGE, "add", group, *new)

    def test_an_unreachable_server_is_refused(self, group_of, tmp_path):
        words = refused(Exit.UNREACHABLE, "add", group_of(1), f"--address=unix:{tmp_path}/none")
        assert "none" in words

    def test_missing_addresses_are_reported(self, group_of):
        assert "--address" in refused(Exit.USAGE, "add", group_of(1))

    def test_a_refusal_by_the_leader_is_reported(self, group_of):
        group = group_of(1, joining=2)
        group.members[0].rules[ChangeMembers] = lambda member, request: TideError(
            Code.INVALID, "server 2 was removed once"
        )
        result = run("add", group, *(f"--address={one.address}" for one in group.members[1:]))
        assert result.exit_code == Exit.USAGE
        assert "was removed once" in result.output

    def test_the_command_continues_after_the_leader_dies(self, group_of, monkeypatch):
        monkeypatch.setattr(leader_client, "VIEW_INTERVAL_MS", 20)
        group = group_of(3, joining=2)

        def die(member, request):
            group.elect(2)
            member.scope.cancel()

        group.members[0].rules[ChangeMembers] = die
        new = [f"--address={one.address}" for one in group.members[3:]]
        result = run("add", group, *new, of=2)
        assert result.exit_code == 0, result.output
        assert group.voters == [1, 2, 3, 4, 5]

    def test_the_command_leaves_a_partitioned_leader(self, group_of, monkeypatch):
        """The old leader never answers, and another member is elected."""
        monkeypatch.setattr(leader_client, "VIEW_INTERVAL_MS", 20)
        group = group_of(3, joining=2)

        def be_cut_off(member, request):
            group.elect(2)
            member.claims, member.term = "leader", 3

        group.members[0].rules[ChangeMembers] = be_cut_off
        new = [f"--address={one.address}" for one in group.members[3:]]
        assert run("add", group, *new).exit_code == 0
        assert group.voters == [1, 2, 3, 4, 5]

    def test_progress_is_reported(self, group_of, monkeypatch):
        monkeypatch.setattr(leader_client, "VIEW_INTERVAL_MS", 10)
        monkeypatch.setattr(membership, "PROGRESS_EVERY_MS", 0)
        group = group_of(1, joining=2)
        late = group.members[1]
        late.match = 10
        steps = iter([10, 55, 70, 100])

        def hurry(member, request):
            late.match = next(steps, 100)
            if late.match == 100:
                leader = group.members[0]
                group.change(leader.asked[-1])
            return member.status()

        waiting = {}

        def start(member, request):
            member.rules[GetMember] = hurry
            waiting["there"] = True

        group.members[0].rules[ChangeMembers] = start
        result = run(
            "add", group, *(f"--address={one.address}" for one in group.members[1:]),
            "--timeout", "700ms",
        )  # fmt: skip
        assert "is being sent a checkpoint of 60 log entries" in result.output
        assert "has 55 of 100 log entries" in result.output
        assert result.exit_code == Exit.UNREACHABLE, "the leader never said that it is done"
        assert "may still be completed" in result.output
        assert "repeat the command" in result.output


def test_an_interrupted_command_prints_the_remedy(group_of, wait_until):
    group = group_of(5)
    leader = group.members[0]
    leader.rules[ChangeMembers] = lambda member, request: None
    arguments = [
        "cluster",
        "remove",
        "--yes",
        leader.address,
        *(one.id for one in group.members[3:]),
    ]
    process = subprocess.Popen(
        [sys.executable, "-m", "tidefs.deploy", *arguments],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    wait_until(lambda: leader.asked)
    process.send_signal(signal.SIGINT)
    said, _ = process.communicate(timeout=60)
    assert process.returncode == Exit.INTERRUPTED
    loss, remedy = said.splitlines()
    assert "instead of 5" in loss
    assert "repeat the command" in remedy


class TestRemove:
    """Removing members."""

    def test_two_of_five(self, group_of):
        group = group_of(5)
        result = run("remove", group, group.members[0].id, group.members[4].id, "--yes")
        assert result.exit_code == 0, result.output
        assert group.voters == [2, 3, 4]
        assert "if its machine still runs, stop its process" in result.output

    @pytest.mark.parametrize(
        ("size", "leaving", "words"),
        [
            (3, [3], "survive no more failures than 1"),
            (1, [1], "the last metaserver cannot be removed"),
            (3, [1, 2, 3], "the last metaserver cannot be removed"),
            (3, [2, 2], "named twice"),
            (3, [9], "is not a metaserver of this group"),
        ],
    )
    def test_invalid_removals_are_refused(self, size, leaving, words, group_of):
        ids = [f"{one:016x}" for one in leaving]
        assert words in refused(Exit.USAGE, "remove", group_of(size), *ids)

    def test_a_removal_that_would_lose_the_majority_is_refused(self, group_of):
        group = group_of(5)
        for one in group.members[3:]:
            one.stop()
        ids = [one.id for one in group.members[1:3]]
        words = refused(Exit.UNREACHABLE, "remove", group, *ids)
        assert group.members[3].id in words
        assert "does not answer: start it" in words

    def test_an_ambiguous_id_prefix_is_refused(self, group_of):
        assert "prefix of several ids" in refused(Exit.USAGE, "remove", group_of(3), "0000")

    def test_removal_is_idempotent(self, group_of):
        group = group_of(5)
        ids = [one.id for one in group.members[3:]]
        assert run("remove", group, *ids, "--yes").exit_code == 0
        assert run("remove", group, *ids).exit_code == 0


class TestReplace:
    """Replacing a member."""

    def test_a_member_that_is_down_is_replaced(self, group_of):
        group = group_of(3, joining=1)
        group.members[2].stop()
        new = group.members[3]
        result = run("replace", group, group.members[2].id, "--address", new.address)
        assert result.exit_code == 0, result.output
        assert group.voters == [1, 2, 4]
        assert f"server {new.id} has replaced" in result.output
        again = run("replace", group, group.members[2].id, "--address", new.address)
        assert again.exit_code == 0, "to repeat it does no harm"

    def test_refused_while_another_member_is_down(self, group_of):
        group = group_of(3, joining=1)
        group.members[1].stop()
        words = refused(
            Exit.UNREACHABLE,
            "replace", group, group.members[2].id, "--address", group.members[3].address,
        )  # fmt: skip
        assert group.members[1].id in words

    def test_the_only_member_cannot_be_replaced(self, group_of):
        group = group_of(1, joining=1)
        words = refused(
            Exit.USAGE,
            "replace", group, group.members[0].id, "--address", group.members[1].address,
        )  # fmt: skip
        assert "the last metaserver" in words

    def test_without_an_address(self, group_of):
        group = group_of(3)
        assert "--address" in refused(Exit.USAGE, "replace", group, group.members[0].id)


class TestTransfer:
    """Transferring the leadership."""

    def test_to_a_named_member(self, group_of):
        group = group_of(3)
        result = run("transfer", group, group.members[2].id)
        assert result.exit_code == 0, result.output
        assert group.leader == 3
        assert f"{group.members[2].id} leads now" in result.output

    def test_to_the_running_member_with_the_longest_log(self, group_of):
        group = group_of(5)
        group.members[1].match, group.members[3].match = 98, 99
        group.members[2].match, group.members[4].match = 90, 100
        group.members[4].stop()
        assert run("transfer", group).exit_code == 0
        assert group.leader == 4

    def test_to_the_current_leader(self, group_of):
        group = group_of(3)
        assert "leads already" in run("transfer", group, group.members[0].id).output
        assert group.term == 3

    def test_refused_in_a_group_of_one(self, group_of):
        assert "no other metaserver" in refused(Exit.FAILURE, "transfer", group_of(1))

    def test_to_a_member_that_is_down(self, group_of):
        group = group_of(3)
        group.members[2].stop()
        words = refused(Exit.UNREACHABLE, "transfer", group, group.members[2].id)
        assert "start it first" in words

    def test_a_busy_leader_is_retried(self, group_of, monkeypatch):
        monkeypatch.setattr(leader_client, "VIEW_INTERVAL_MS", 10)
        group = group_of(3)
        answers = [TideError(Code.BUSY, "a change is under way"), Done()]
        group.members[0].rules[TransferLeadership] = lambda member, request: answers.pop(0)
        assert run("transfer", group).exit_code == 0
        assert not answers


class TestTheWholeCluster:
    """``tidefs status`` follows the leader."""

    def test_with_the_address_of_a_follower(self, group_of):
        group = group_of(3)
        result = CliRunner().invoke(tidefs, ["status", group.members[2].address])
        assert result.exit_code == 0, result.output
        assert result.output.count("metaserver") == 3
        assert "follower" in result.output

    def test_without_a_leader(self, group_of, monkeypatch):
        monkeypatch.setattr(group_view, "STATUS_TIMEOUT_MS", 100)
        group = group_of(3)
        group.elect(0)
        group.members[2].stop()
        result = CliRunner().invoke(tidefs, ["status", group.members[0].address, "--json"])
        assert result.exit_code == Exit.UNREACHABLE
        report = json.loads(result.output)
        assert len(report["servers"]) == 2
        assert "no metaserver leads at the moment" in report["problems"][0]

    def test_metrics(self, group_of):
        group = group_of(3)
        group.members[1].stop()
        result = CliRunner().invoke(tidefs, ["status", group.members[0].address, "--metrics"])
        assert result.exit_code == 0
        lines = result.output.splitlines()
        first, second = group.members[0].id, group.members[1].id
        assert f'tidefs_up{{server="{first}"}} 1' in lines
        assert f'tidefs_up{{server="{second}"}} 0' in lines
        assert "# TYPE tidefs_raft_term gauge" in lines
        assert "# TYPE tidefs_elections_total counter" in lines
        assert f'tidefs_elections_total{{server="{first}"}} 1.5' in lines
        assert sum(line.startswith("tidefs_raft_term{") for line in lines) == 2


class TestAccess:
    """A refusal is not reported as a fault of the cluster."""

    @pytest.mark.parametrize(
        ("kind", "words"),
        [(GetMetrics, ["status", "--metrics"]), (GetDigest, ["cluster", "status", "--verify"])],
    )
    def test_limited_access(self, group_of, kind, words):
        name = kind.__name__
        error = refusal_error(name)
        group = group_of(3)
        for one in group.members:
            one.rules[kind] = lambda member, request: error
        result = CliRunner().invoke(tidefs, [*words, group.members[0].address])
        assert result.exit_code == Exit.FAILURE
        assert result.output.startswith("tidefs: this command needs unlimited access")
        assert name not in result.output

    @pytest.mark.parametrize(
        ("words", "exit_code"),
        [
            (["status"], Exit.MISSING_PREREQUISITE),
            (["status", "--metrics"], Exit.MISSING_PREREQUISITE),
            (["cluster", "status"], Exit.UNREACHABLE),
        ],
    )
    def test_unknown_access(self, group_of, words, exit_code):
        text = "this machine has no access any more: create a new token with `tidefs access add`"
        down, running, _ = group_of(3).members
        down.stop()
        running.rules[GetMember] = lambda member, request: TideError(Code.ACCESS_DENIED, text)
        result = CliRunner().invoke(tidefs, [*words, f"{down.address},{running.address}"])
        assert result.exit_code == exit_code
        assert text in result.output
        assert ("NO_ACCESS" in result.output) == (words == ["status"])
        assert "answer" not in result.output
        assert "majority" not in result.output


@pytest.mark.parametrize("command", ["status", "add", "remove", "replace", "transfer"])
def test_every_command_has_its_help(command):
    result = CliRunner().invoke(tidefs, ["cluster", command, "--help"])
    assert result.exit_code == 0
    assert f"Usage: tidefs cluster {command}" in result.output


@pytest.mark.parametrize(
    "arguments",
    [
        [],
        ["frobnicate"],
        ["status"],
        ["remove", "127.0.0.1:1"],
        ["replace", "127.0.0.1:1"],
        ["add", "127.0.0.1:1", "--count", "many"],
        ["add", "127.0.0.1:1", "--timeout", "soon"],
        ["add", "127.0.0.1:1", "--count", "2", "--address", "127.0.0.1:2"],
        ["add", "127.0.0.1:1", "--address", "nowhere"],
        ["status", ""],
    ],
)
def test_invalid_arguments_are_usage_errors(arguments, group_of):
    group = group_of(1)
    arguments = [group.members[0].address if one == "127.0.0.1:1" else one for one in arguments]
    result = CliRunner().invoke(tidefs, ["cluster", *arguments])
    assert result.exit_code == Exit.USAGE, result.output
    assert "Traceback" not in result.output
