"""Describes what the leader has yet to do with members, machines and the replica count."""

from collections.abc import Iterator

from ...fs.messages.health import NOTICE, WARNING, Alert
from ...fs.messages.steering import PendingWork, PendingWorks
from ..replication.reconfiguration_plan import names_of
from ..steering import steps
from ..steering.observation import Health, Observation
from ..steering.planner import NextStep, next_steps, retiring_servers, wanted_voters
from . import chunkservers
from .goal_requests import JOIN_FIRST
from .leader import Leader

_UNDO = "`tidefs retire --undo` ends the retirement"


def pending_work(leader: Leader) -> PendingWorks:
    """The due steps, and those that only wait for a member to become steady."""
    seen = leader.steering.observe()
    goal = leader.steering.goal
    due = list(next_steps(goal, seen))
    later = wanted_voters(goal, seen.after_waiting())
    works = [_described(leader, step, seen) for step in due]
    if later != wanted_voters(goal, seen):
        works.append(PendingWork("", "spare metaservers get votes once they have kept up"))
    return PendingWorks(works, sorted(seen.members_up()))


def check_pending_work(leader: Leader) -> Iterator[Alert]:
    """One finding for each piece of work: a warning if it needs a person."""
    for work in pending_work(leader).works:
        cause = f"{work.machine} is being retired: {work.text}" if work.machine else work.text
        if work.remedy:
            yield Alert("CHANGE_BLOCKED", WARNING, cause, work.remedy)
        else:
            yield Alert("CHANGE_PENDING", NOTICE, cause, "")


def _described(leader: Leader, due: NextStep, seen: Observation) -> PendingWork:
    step, machine = due
    if not isinstance(step, steps.Action):
        return PendingWork(machine, *_waiting(leader, step, seen))
    refusal = leader.steering.refusals.get(machine)
    if refusal and isinstance(step, steps.ForgetStorage):
        return PendingWork(machine, refusal, f"start the machine; {_UNDO}")
    text = (
        f"raising the replica count to {step.replicas}"
        if isinstance(step, steps.RaiseReplicas)
        else _ACTIONS[type(step)]
    )
    return PendingWork(machine, f"{text} (not yet possible: {refusal})" if refusal else text)


_ACTIONS = {
    steps.Regroup: "changing the members of the group of metaservers",
    steps.RecordGoal: "recording the progress",
    steps.BeginDrain: "moving its replicas to other machines",
    steps.DismissServers: "stopping its servers",
    steps.ForgetStorage: "removing its chunkservers",
    steps.RevokeMachine: "revoking its access",
    steps.RenewAuthority: "replacing the certificate authority",
}


def _waiting(leader: Leader, step: steps.Waiting, seen: Observation) -> tuple[str, str]:
    """The text and the remedy."""
    match step:
        case steps.AwaitAuthority():
            return _ACTIONS[steps.RenewAuthority], ""
        case steps.AwaitDrain(servers):
            left = sum(
                len(server.replicas)
                for server in leader.chunkservers.all()
                if server.server in servers
            )
            text = f"moving its replicas to other machines, {left:,} left"
            why = chunkservers.obstacle(leader, []) if leader.chunks.settled else ""
            return (f"{text}, but {why}", f"remove that obstacle; {_UNDO}") if why else (text, "")
        case steps.AwaitSpare():
            goal = leader.steering.goal
            if retiring_servers(goal).isdisjoint(wanted_voters(goal, seen.after_waiting())):
                return "a spare metaserver takes over its vote once it has kept up", ""
            return "no spare metaserver can take over its vote", f"start the spare, or {JOIN_FIRST}"
        case steps.AwaitMembers(servers):
            hosts = {member.server: member.host for member in seen.group.places}
            down = [server for server in servers if seen.health[server] <= Health.DOWN]
            text = f"a change of the members waits for {names_of(down or servers, hosts)}"
            return text, "start it, or remove it with `tidefs cluster remove`" if down else ""
