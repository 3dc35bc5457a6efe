"""Compares each referral with its volume, and names the member clusters as not covered."""

from ....fs.coverage import not_covered, referrals_in
from ....fs.messages.volumes import ListVolumes
from ..leader.batching import RequestSender
from ..leader.target import Target
from ..reports.member_health import alerts_of, examine
from ..snapshots.requests import some
from .report import REFERRALS, FsckFinding, FsckReport, Skipped


async def check_referrals(home: Target, leader: RequestSender, report: FsckReport) -> None:
    """Add the results to the report."""
    found = await referrals_in(leader, (await leader.call(ListVolumes())).volumes)
    report.not_covered = not_covered(found, "fsck {cluster}")
    for cluster in await examine(home, leader, found):
        unchecked = [
            referral for referral in cluster.referrals if referral.state in ("unknown", "no-access")
        ]
        for alert in alerts_of(home, cluster):
            if alert.name in ("REFERRAL_DANGLING", "MEMBER_CLUSTER_WRONG"):
                remedy = alert.remedy[0].upper() + alert.remedy[1:]
                report.findings.append(FsckFinding(REFERRALS, "referrals", alert.cause, remedy))
            elif unchecked:
                paths = some([referral.path or referral.volume for referral in unchecked])
                report.skipped.append(Skipped(f"the referrals {paths}", alert.sentence()))
