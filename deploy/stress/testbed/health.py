"""Asks the servers under test for their leader, their health and the state of their data."""

from collections.abc import Awaitable, Callable, Collection
from typing import TypeVar

import trio

from ....fs.errors import TideError
from ....fs.messages.hello import CHUNKSERVER
from ....fs.messages.meta import GetStatus
from ...admin.group_view import GroupObserver
from ...admin.rpc_client import with_client
from ...admin.state_digests import compare
from ...admin.target import Target
from ...fsck import messages
from ...fsck.report import BYTES, COPIES, Finding, Report
from ...fsck.run import Options, Run
from ..agreement_process import SUBJECT
from ..model import Check, Verdict

FSCK_IS_CLEAN = "fsck finds no errors"
STATES_AGREE = "all metaservers have the same state"
POLL_S = 0.2
FINDINGS_SHOWN = 3

T = TypeVar("T")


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
                return Check(SUBJECT, STATES_AGREE, Verdict.UNKNOWN, 0, found.sentence)
            if not found.agree:
                return Check(SUBJECT, STATES_AGREE, Verdict.VIOLATED, 1, found.sentence)
            return Check(SUBJECT, STATES_AGREE, Verdict.PASSED, len(found.digests))

        try:
            return await self.ask(work)
        except TideError as error:
            return Check(SUBJECT, STATES_AGREE, Verdict.UNKNOWN, 0, str(error))

    async def fsck(self, options: Options, damaged: Collection[int] = ()) -> Check:
        """Run fsck. Replicas that the cluster restores by itself are no error, nor are repaired
        blocks on the chunkservers ``damaged``."""
        report = Report(self.target.name)
        try:
            await self.ask(lambda observer: Run(observer, report, options, lambda text: None).run())
        except TideError as error:
            return Check(SUBJECT, FSCK_IS_CLEAN, Verdict.UNKNOWN, 0, str(error))
        count = report.records + report.chunks
        if wrong := [one.sentence() for one in report.findings if not _is_expected(one, damaged)]:
            return Check(SUBJECT, FSCK_IS_CLEAN, Verdict.VIOLATED, count, self._summary(wrong))
        if skipped := [f"not checked: {one.sentence()}" for one in report.skipped]:
            return Check(SUBJECT, FSCK_IS_CLEAN, Verdict.UNKNOWN, count, self._summary(skipped))
        return Check(SUBJECT, FSCK_IS_CLEAN, Verdict.PASSED, count)

    def _summary(self, sentences: list[str]) -> str:
        more = len(sentences) - FINDINGS_SHOWN
        lines = [*sentences[:FINDINGS_SHOWN], *[f"and {more:,} more"] * (more > 0)]
        return self.target.with_names("\n".join(lines))


def _is_expected(finding: Finding, damaged: Collection[int]) -> bool:
    if finding.part == BYTES:
        is_injected = any(messages.chunkserver(server) in finding.reason for server in damaged)
        return finding.repaired and is_injected
    return finding.repaired and finding.part == COPIES
