"""Builds the report of ``tidefs status`` for a user who can reach only a mount."""

from ....client.fuse import mountinfo
from ....fs.messages.health import ERROR, Alert
from .. import results
from ..mounts.questions import status_through
from .cluster_report import StatusDraft, name_servers_of, report_of


def relayed_status(mount: mountinfo.Mount) -> results.Status:
    """Ask the process of the mount. Raises Failure or TideError if it does not answer."""
    answer = status_through(mount)
    if answer.status is None:
        report = StatusDraft(results.Status(mount.point, "", reachable=False, healthy=False))
        remedy = "ask the user who mounted it to run `tidefs status`"
        report.add(Alert("NO_LEADER", ERROR, answer.trouble, remedy))
    else:
        report = report_of(mount.point, answer.status)
        name_servers_of(report, answer.status)
    report.mounts = [results.Mount(mount.point, answer.pid, "", None, answer.release)]
    return report.status()
