"""Campaigns for the metaserver group: leader kills and membership changes.

Both campaigns check that no program of ``load.py`` fails, and that the members have the same state.
`tidefs stress --fault kill-leader` checks the same under a lighter load. It does not check:

- ``failover``: that the group is whole again within 5 s of each kill, and that all programs run at
  each kill.
- ``members``: the replacement of a wiped follower and leader by a Raft snapshot, added and removed
  members, and transfers of the leadership.
- both: the invariants in the database of every stopped member.
"""

import argparse
import os
import shutil
import time
from pathlib import Path

import trio
from load import PROGRAMS, Load, under_load
from registry import campaign
from tidefs.deploy.admin.leader.group_view import GroupObserver
from tidefs.deploy.admin.leader.target import Target
from tidefs.deploy.fstest.testbed.effects import leader_killed
from tidefs.deploy.fstest.testbed.health import Health
from tidefs.deploy.fstest.testbed.janitor import employed
from tidefs.deploy.terminal.exits import Failure
from tidefs.fs.errors import TideError
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.storage.kv_lmdb import LmdbKeyValue
from tidefs.tests.bench.group import CALLERS, leader_address, open_creator
from tidefs.tests.campaign.steps import CampaignError, say, wait_until
from tidefs.tests.live_cluster import (
    SCRIPT_TIMEOUT_S,
    LiveCluster,
    kill_and_wait,
    temporary_cluster,
    temporary_stage,
)

STEP_S = 5.0
KILLS = 10
CHECKPOINT_ENTRIES = 1_000
FILES = 100_000
LATE_MAX_S, POLL_S = 0.5, 0.02


@campaign
def failover(options: argparse.Namespace) -> None:
    """kill -9 of the leader every 5 s, ten times, under tar, fio and a loop over names."""
    with temporary_cluster(3, 3, metaservers=3, mode=options.mode) as cluster:
        with under_load(cluster, options.tarball) as load:
            wait_until(lambda: load.complaints or load.at_work == PROGRAMS, "all programs run")
            try:
                trio.run(_kill_leaders, cluster, load)
            except (Failure, TideError) as error:
                raise CampaignError(str(error)) from error
        _members_agree(cluster)
        _check_name_space(cluster, load.point)


@campaign
def members(options: argparse.Namespace) -> None:
    """Under load: replace a wiped disk, grow from 3 members to 5 and back, transfer leadership."""
    with temporary_stage() as stage:
        cluster = LiveCluster(stage / "cluster", mode=options.mode, timeout_s=SCRIPT_TIMEOUT_S)
        cluster.start(3, 3, 3, background=True, checkpoint_entries=CHECKPOINT_ENTRIES)
        _outgrow_the_log(cluster)
        with under_load(cluster, options.tarball) as load:
            _wait(STEP_S, load)
            for victim in (_follower(cluster), _leader(cluster)):
                _wipe(cluster, victim)
                _administer(cluster, "replace", str(victim["name"]))
                _came_by_snapshot(cluster, str(victim["name"]))
                _wait(STEP_S, load)
            _administer(cluster, "add", "--count", "2")
            _wait(STEP_S, load)
            _administer(cluster, "transfer")
            _wait(STEP_S, load)
            leader = str(_leader(cluster)["name"])
            others = [name for name in _names_of(cluster) if name != leader]
            _administer(cluster, "remove", leader, others[0], "--yes")
            _wait(STEP_S, load)
            _administer(cluster, "transfer")
            _wait(STEP_S, load)
        if len(cluster.members()) != 3:
            raise CampaignError(f"the members are {cluster.members()}")
        _members_agree(cluster)
        _check_name_space(cluster, load.point)


async def _kill_leaders(cluster: LiveCluster, load: Load) -> None:
    """Kill number n is due after n * STEP_S, and the group must have recovered by then."""
    health = Health(Target(str(cluster.directory)))
    async with employed("tidefs-campaign", cluster.directory, say) as janitor:
        began_s = trio.current_time()
        for number in range(1, KILLS + 2):
            await trio.sleep_until(due_s := began_s + number * STEP_S)
            load.check()
            with trio.move_on_at(due_s + LATE_MAX_S) as waiting:
                while not (await health.ask(_is_whole) and load.at_work == PROGRAMS):  # noqa: ASYNC110
                    await trio.sleep(POLL_S)
            if waiting.cancelled_caught:
                raise CampaignError(
                    f"not ready for kill {number}: the members are {cluster.members()}, and"
                    f" {sorted(load.at_work)} run"
                )
            if number <= KILLS:
                async with leader_killed(health, janitor):
                    late_s = trio.current_time() - due_s
                say(report := f"kill {number}, {late_s:.3f} s after it was due")
                if late_s > LATE_MAX_S:
                    raise CampaignError(report)


async def _is_whole(observer: GroupObserver) -> bool:
    """Whether all members respond, and a majority reports the same leader and term."""
    view = await observer.observe()
    statuses = [member.status for member in view.members]
    if view.leader is None or None in statuses:
        return False
    wanted = view.leader.server, view.leader.status.term
    return 2 * sum((status.leader, status.term) == wanted for status in statuses) > len(statuses)


def _outgrow_the_log(cluster: LiveCluster) -> None:
    """Create a large state, and change it until every member has truncated its log. That needs
    full checkpoints, which are due only if the log grows faster than the state."""

    async def fill() -> None:
        async with trio.open_nursery() as nursery:
            address = leader_address(cluster)
            creator = await open_creator(address, nursery, b"filling")
            creator.suffix = b"-" * 230
            await creator.work_until(CALLERS[-1], FILES)
            nursery.cancel_scope.cancel()

    trio.run(fill)

    point = cluster.mount("filler", "--mode", "uncached")

    def cut() -> bool:
        for _ in range(CHECKPOINT_ENTRIES):
            os.setxattr(point / "filling", "user.filler", os.urandom(32 * 1024))
        return all(int(str(member["first_index"])) > 1 for member in cluster.members())

    wait_until(cut, "every member has truncated its log", timeout_s=600)
    cluster.umount(point)
    say(f"{FILES:,} files created; the log is truncated at a checkpoint")


def _came_by_snapshot(cluster: LiveCluster, name: str) -> None:
    """Check that the member caught up from a Raft snapshot: its log does not start at 1."""
    member = next(member for member in cluster.members() if member["name"] == name)
    if int(str(member["first_index"])) == 1:
        raise CampaignError(f"{name} caught up from the log, not from a snapshot: {member}")
    say(f"{name} caught up from a snapshot; its log begins at {member['first_index']}")


def _wait(seconds: float, load: Load) -> None:
    """Let the load run for ``seconds``, or until it reports an error."""
    end = time.monotonic() + seconds
    wait_until(lambda: load.complaints or time.monotonic() > end, "time passes")
    load.check()


def _names_of(cluster: LiveCluster) -> list[str]:
    return [str(member["name"]) for member in cluster.members()]


def _administer(cluster: LiveCluster, command: str, *arguments: str) -> None:
    """Run a subcommand of `tidefs cluster`, and show its output."""
    done = cluster.call("cluster", command, cluster.directory, *arguments)
    say((done.stderr + done.stdout).strip())


def _leader(cluster: LiveCluster) -> dict[str, object]:
    """The member that leads in the highest term; waits until there is one."""
    leaders: list[dict[str, object]] = []

    def has_leader() -> bool:
        leaders[:] = [member for member in cluster.members() if member["role"] == "leader"]
        return bool(leaders)

    wait_until(has_leader, "a metaserver leads")
    return max(leaders, key=lambda member: int(str(member["term"])))


def _follower(cluster: LiveCluster) -> dict[str, object]:
    return next(member for member in cluster.members() if member["role"] == "follower")


def _wipe(cluster: LiveCluster, member: dict[str, object]) -> None:
    """Kill a member and delete its data directory."""
    kill_and_wait(int(str(member["pid"])))
    shutil.rmtree(cluster.directory / str(member["name"]) / "data")
    say(f"{member['name']} ({member['role']}) was killed and its data directory removed")


def _members_agree(cluster: LiveCluster) -> None:
    """Check that all members have the same state."""
    _administer(cluster, "status", "--verify")


def _check_name_space(cluster: LiveCluster, point: Path) -> None:
    """Unmount, stop all members, and check the consistency of each member's state."""
    cluster.umount(point)
    names = _names_of(cluster)
    cluster.down()
    for name in names:
        kv = LmdbKeyValue(str(cluster.directory / name / "data" / "working" / "database"))
        try:
            wrong = check(State(kv))
        finally:
            kv.close()
        if wrong:
            raise CampaignError(f"{name}: the namespace check finds {wrong[:10]}")
    say(f"the namespace check finds nothing on {', '.join(names)}")
