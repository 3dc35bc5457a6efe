"""Queries the status of a cluster."""

import trio

from ....fs.errors import TideError
from ....fs.messages import meta
from ...local_cluster.mount_refs import live_refs
from ..reports.cluster_report import (
    add_full_disks,
    add_local,
    add_mount_findings,
    add_mounts,
    report_of,
    report_without_leader,
)
from ..reports.overview import name_servers
from ..results import Status
from .group_view import GroupObserver, GroupView, leader_status
from .target import Target


async def observe_status(
    target: Target, observer: GroupObserver
) -> tuple[Status, TideError | None, GroupView]:
    """Return the status, the error if the leader did not answer, and the view of the group."""
    answer, view = await leader_status(observer)
    if not isinstance(answer, TideError):
        target.learn_servers(answer)
    # The local processes and mounts are queried with blocking calls.
    status = await trio.to_thread.run_sync(_status, target, answer, view)
    return status, answer if isinstance(answer, TideError) else None, view


def _status(target: Target, answer: meta.Status | TideError, view: GroupView) -> Status:
    if isinstance(answer, TideError):
        report = report_without_leader(target.name, answer, view)
    else:
        report = report_of(target.name, answer)
        add_full_disks(report, view)
    if (cluster := target.cluster) is not None:
        add_local(report, cluster, cluster.running(), live_refs(cluster.directory), view)
    else:
        add_mounts(report, target.addresses)
    name_servers(report, target)
    add_mount_findings(report)
    return report.status()
