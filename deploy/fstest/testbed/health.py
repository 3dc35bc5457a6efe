"""Asks the servers under test for their leader, their health and the state of their data."""

from collections.abc import Awaitable, Callable, Collection
from typing import NamedTuple, TypeVar

import trio

from ....fs.errors import Code, TideError
from ....fs.messages.check import CheckCopies
from ....fs.messages.hello import CHUNKSERVER
from ....fs.messages.meta import GetStatus
from ...admin.leader.group_view import GroupObserver
from ...admin.leader.rpc_client import with_client
from ...admin.leader.target import Target
from ...admin.servers.state_digests import compare
from ...exits import failure_of
from ...fsck import messages
from ...fsck.report import BYTES, COPIES, Finding, Report
from ...fsck.run import Options, Run
from ..stress.model import CLUSTER, Check, Verdict
from .faults import GROUP_MIN

FSCK_IS_CLEAN = "fsck finds no errors"
METADATA_IS_CLEAN = "fsck finds no errors in metadata and replica counts"
ELSEWHERE = (
    "fsck reports errors that it does not attribute to the files of this test; run `tidefs fsck`:"
)
STATES_AGREE = "all metaservers have the same state"
POLL_S = 0.2
ELECTION_MAX_MS = 2_000
FINDINGS_SHOWN = 3

T = TypeVar("T")


class Spare(NamedTuple):
    """The id of the leader, and whether the cluster tolerates the failure of one more server."""

    leader: int
    metaserver: bool
    chunkserver: bool


class Health:
    """The cluster of ``target``."""

    def __init__(self, target: Target) -> None:
        self.target = target

    async def ask(self, work: Callable[[GroupObserver], Awaitable[T]]) -> T:
        """Run ``work`` with new connections. TideError."""
        target = self.target
        return await with_client(
            target.connection_settings, lambda client: work(target.observer(client))
        )

    async def spare(self) -> Spare | None:
        """None if there is no leader."""

        async def work(observer: GroupObserver) -> Spare:
            view = await observer.wait_leader(ELECTION_MAX_MS)
            assert view.leader is not None
            assert view.configuration is not None
            voters = {*view.configuration.voters}
            status = await observer.client.call(view.leader.addresses, GetStatus())
            are_up = all(one.state == "up" for one in status.servers if one.role == CHUNKSERVER)
            return Spare(
                view.leader.server,
                metaserver=len(voters) >= GROUP_MIN and voters <= view.up(),
                chunkserver=are_up and status.replicas_wanted > 1,
            )

        try:
            return await self.ask(work)
        except TideError:
            return None

    async def fully_replicated(self, handles: list[int]) -> list[int]:
        """Those of the chunks that have all their replicas, as far as the leader knows."""

        async def work(observer: GroupObserver) -> list[int]:
            leader = (await observer.wait_leader(ELECTION_MAX_MS)).leader
            assert leader is not None
            reply = await observer.client.call(leader.addresses, CheckCopies(0, handles))
            faulty = {one.handle for one in reply.found}
            return [handle for handle in handles if reply.has_all_reports and handle not in faulty]

        try:
            return await self.ask(work) if handles else []
        except TideError:
            return []

    async def absent(self) -> set[str]:
        """The names of the servers that are down, and "a leader" if there is none."""

        async def work(observer: GroupObserver) -> set[str]:
            view = await observer.observe()
            down = {self.target.name_of(one.server) for one in view.members if one.status is None}
            if view.leader is None:
                return {"a leader", *down}
            status = await observer.client.call(view.leader.addresses, GetStatus())
            self.target.learn_servers(status)
            names = self.target.servers(CHUNKSERVER)
            known = {one.server: one.state for one in status.servers if one.role == CHUNKSERVER}
            local = [] if self.target.cluster is None else self.target.cluster.file.of(CHUNKSERVER)
            states = {member.server: "down" for member in local} | known
            return down | {names.name_of(one) for one, state in states.items() if state != "up"}

        try:
            return await self.ask(work)
        except TideError:
            return {"a leader"}

    async def wait_until_up(self, timeout_s: float, excused: Collection[str] = ()) -> list[str]:
        """Wait until nothing is absent, except for ``excused``. Returns what is still absent."""
        deadline_s = trio.current_time() + timeout_s
        while missing := sorted((await self.absent()).difference(excused)):
            if trio.current_time() > deadline_s:
                break
            await trio.sleep(POLL_S)
        return missing

    async def compare_states(self) -> Check:
        """Compare the checksums of the metaservers' states."""

        async def work(observer: GroupObserver) -> Check:
            found = await compare(self.target, observer, await observer.wait_leader())
            if found.agree is None:
                return Check(CLUSTER, STATES_AGREE, Verdict.UNKNOWN, 0, found.sentence)
            if not found.agree:
                return Check(CLUSTER, STATES_AGREE, Verdict.VIOLATED, 1, found.sentence)
            return Check(CLUSTER, STATES_AGREE, Verdict.PASSED, len(found.digests))

        try:
            return await self.ask(work)
        except TideError as error:
            return Check(CLUSTER, STATES_AGREE, Verdict.UNKNOWN, 0, str(error))

    async def fsck(self, options: Options, damaged: Collection[int] = ()) -> Check:
        """Run fsck. Replicas that the cluster restores by itself are no error, nor are repaired
        blocks on the chunkservers ``damaged``."""
        try:
            report = await self._run_fsck(options)
        except TideError as error:
            return Check(CLUSTER, FSCK_IS_CLEAN, Verdict.UNKNOWN, 0, str(error))
        wrong = [one for one in report.findings if not _is_expected(one, damaged)]
        return self._judged(FSCK_IS_CLEAN, report, wrong, [])

    async def fsck_of_shared(self, directory: str) -> Check | None:
        """Run fsck on a cluster that has other users, without reading or repairing data. Only an
        error in ``directory`` is a violation. None if this machine's access is limited."""
        try:
            report = await self._run_fsck(Options(read=False, repair=False))
        except TideError as error:
            if error.code is Code.WRONG_ROLE:
                return None
            return Check(CLUSTER, METADATA_IS_CLEAN, Verdict.UNKNOWN, 0, failure_of(error).message)
        own = [one for one in report.findings if f"/{directory}/" in one.thing]
        return self._judged(METADATA_IS_CLEAN, report, own, report.findings)

    async def _run_fsck(self, options: Options) -> Report:
        report = Report(self.target.name)
        await self.ask(lambda observer: Run(observer, report, options, lambda text: None).run())
        return report

    def _judged(
        self, guarantee: str, report: Report, wrong: list[Finding], doubtful: list[Finding]
    ) -> Check:
        count = report.records + report.chunks
        if wrong:
            detail = self._summary([one.sentence() for one in wrong])
            return Check(CLUSTER, guarantee, Verdict.VIOLATED, count, detail)
        if doubtful:
            detail = f"{ELSEWHERE}\n{self._summary([one.sentence() for one in doubtful])}"
            return Check(CLUSTER, guarantee, Verdict.UNKNOWN, count, detail)
        if skipped := [f"not checked: {one.sentence()}" for one in report.skipped]:
            return Check(CLUSTER, guarantee, Verdict.UNKNOWN, count, self._summary(skipped))
        return Check(CLUSTER, guarantee, Verdict.PASSED, count)

    def _summary(self, sentences: list[str]) -> str:
        more = len(sentences) - FINDINGS_SHOWN
        lines = [*sentences[:FINDINGS_SHOWN], *[f"and {more:,} more"] * (more > 0)]
        return self.target.with_names("\n".join(lines))


async def repeated_if_unknown(check: Callable[[], Awaitable[Check]]) -> Check:
    """Run a check, and once more if it could not finish. On a loaded machine, a timeout or an
    election can interrupt a check although no fault is active."""
    first = await check()
    return await check() if first.verdict is Verdict.UNKNOWN else first


def _is_expected(finding: Finding, damaged: Collection[int]) -> bool:
    if finding.part == BYTES:
        is_injected = any(messages.chunkserver(server) in finding.reason for server in damaged)
        return finding.repaired and is_injected
    return finding.repaired and finding.part == COPIES
