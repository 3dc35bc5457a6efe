"""Checks the data of the servers after a round."""

from collections.abc import Awaitable, Callable, Collection

from ....fs.errors import Code, TideError
from ...admin.fsck import messages
from ...admin.fsck.report import BYTES, COPIES, FsckFinding, FsckReport
from ...admin.fsck.run import FsckOptions, FsckRun
from ...admin.leader.group_view import GroupObserver
from ...admin.servers.state_digests import compare
from ...terminal.exits import failure_of
from ..testbed.health import Health
from .model import CLUSTER, Check, Verdict

FSCK_IS_CLEAN = "fsck finds no errors"
METADATA_IS_CLEAN = "fsck finds no errors in metadata and replica counts"
ELSEWHERE = (
    "fsck reports errors that it does not attribute to the files of this test; run `tidefs fsck`:"
)
STATES_AGREE = "all metaservers have the same state"
FINDINGS_SHOWN = 3


class ClusterChecks:
    """The checks of the cluster that ``health`` observes."""

    def __init__(self, health: Health) -> None:
        self._health = health

    async def compare_states(self) -> Check:
        """Compare the checksums of the metaservers' states."""

        async def work(observer: GroupObserver) -> Check:
            found = await compare(self._health.target, observer, await observer.wait_leader())
            if found.agree is None:
                return Check(CLUSTER, STATES_AGREE, Verdict.UNKNOWN, 0, found.sentence)
            if not found.agree:
                return Check(CLUSTER, STATES_AGREE, Verdict.VIOLATED, 1, found.sentence)
            return Check(CLUSTER, STATES_AGREE, Verdict.PASSED, len(found.digests))

        try:
            return await self._health.ask(work)
        except TideError as error:
            return Check(CLUSTER, STATES_AGREE, Verdict.UNKNOWN, 0, str(error))

    async def fsck(self, options: FsckOptions, damaged: Collection[int] = ()) -> Check:
        """Run fsck. Replicas that the cluster restores by itself are no error, nor are repaired
        blocks on the chunkservers ``damaged``."""
        try:
            report = await self._run_fsck(options)
        except TideError as error:
            return Check(CLUSTER, FSCK_IS_CLEAN, Verdict.UNKNOWN, 0, str(error))
        wrong = [finding for finding in report.findings if not _is_expected(finding, damaged)]
        return self._judged(FSCK_IS_CLEAN, report, wrong, [])

    async def fsck_of_shared(self, directory: str) -> Check | None:
        """Run fsck on a cluster that has other users, without reading or repairing data. Only an
        error in ``directory`` is a violation. None if this machine's access is limited."""
        try:
            report = await self._run_fsck(FsckOptions(read=False, repair=False))
        except TideError as error:
            if error.code is Code.WRONG_ROLE:
                return None
            return Check(CLUSTER, METADATA_IS_CLEAN, Verdict.UNKNOWN, 0, failure_of(error).message)
        own = [finding for finding in report.findings if f"/{directory}/" in finding.thing]
        return self._judged(METADATA_IS_CLEAN, report, own, report.findings)

    async def _run_fsck(self, options: FsckOptions) -> FsckReport:
        report = FsckReport(self._health.target.name)
        await self._health.ask(
            lambda observer: FsckRun(observer, report, options, lambda text: None).run()
        )
        return report

    def _judged(
        self,
        guarantee: str,
        report: FsckReport,
        wrong: list[FsckFinding],
        doubtful: list[FsckFinding],
    ) -> Check:
        count = report.records + report.chunks
        if wrong:
            detail = self._summary([finding.sentence() for finding in wrong])
            return Check(CLUSTER, guarantee, Verdict.VIOLATED, count, detail)
        if doubtful:
            detail = f"{ELSEWHERE}\n{self._summary([finding.sentence() for finding in doubtful])}"
            return Check(CLUSTER, guarantee, Verdict.UNKNOWN, count, detail)
        if skipped := [f"not checked: {omission.sentence()}" for omission in report.skipped]:
            return Check(CLUSTER, guarantee, Verdict.UNKNOWN, count, self._summary(skipped))
        return Check(CLUSTER, guarantee, Verdict.PASSED, count)

    def _summary(self, sentences: list[str]) -> str:
        more = len(sentences) - FINDINGS_SHOWN
        lines = [*sentences[:FINDINGS_SHOWN], *[f"and {more:,} more"] * (more > 0)]
        return self._health.target.with_names("\n".join(lines))


async def repeated_if_unknown(check: Callable[[], Awaitable[Check]]) -> Check:
    """Run a check, and once more if it could not finish. On a loaded machine, a timeout or an
    election can interrupt a check although no fault is active."""
    first = await check()
    return await check() if first.verdict is Verdict.UNKNOWN else first


def _is_expected(finding: FsckFinding, damaged: Collection[int]) -> bool:
    if finding.part == BYTES:
        is_injected = any(messages.chunkserver(server) in finding.reason for server in damaged)
        return finding.repaired and is_injected
    return finding.repaired and finding.part == COPIES
