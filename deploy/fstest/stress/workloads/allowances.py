"""What the guarantees of a mode allow, for the workloads that compare results with a model."""

import threading
from collections.abc import Callable

from ...testbed.time_source import now_s
from ..checkers.exposure import RECOVERY_S, STALE_MAX_S, WHOLE_FILE_MODES
from ..fault_log import FaultLog
from ..model import TAKEOVER, Plan, ViolationError
from ..worker import InterruptedByFaultError, Worker
from .base import Workload

RETRY_S = 1.0
WITHHELD = "a fault can take a coda mount offline, where it withholds its changes"
"""Why a workload omits a part if ``may_go_offline``."""


def has_sessions(plan: Plan) -> bool:
    """Whether an open file is a local copy, which close(2) publishes."""
    return plan.guarantees in WHOLE_FILE_MODES


def shows_writes_at_once(plan: Plan) -> bool:
    """Whether other mounts see a write before the writer closes the file."""
    return plan.guarantees in ("strict", "uncached")


def may_go_offline(plan: Plan) -> bool:
    """Whether a mount can be offline, and so withhold its changes until the end of the round."""
    return plan.guarantees == "coda" and any(kind != TAKEOVER for kind in plan.faults)


def may_withhold(log: FaultLog, mount: str, since_s: float) -> bool:
    """Whether a fault can have lost or delayed changes that the mount has buffered since then."""
    return any(mount in fault.restarts for fault in log.since(since_s)) or any(
        mount in fault.isolates or fault.fills_disk for fault in log.since(since_s - RECOVERY_S)
    )


def may_lose(log: FaultLog, mount: str, since_s: float) -> bool:
    """Whether a fault can have lost data that the mount has written since then and not synced."""
    lost_power = any(fault.loses_power for fault in log.since(since_s))
    return lost_power or may_withhold(log, mount, since_s)


def once_caches_expire(plan: Plan, verify: Callable[[], None]) -> None:
    """Call ``verify``, and repeat it after a violation for as long as ``nfs`` may cache names."""
    deadline_s = now_s() + STALE_MAX_S * (plan.guarantees == "nfs")
    while now_s() < deadline_s:
        try:
            return verify()
        except ViolationError:
            threading.Event().wait(RETRY_S)
    return verify()


def after_late_error(workload: Workload, worker: Worker, action: Callable[[], None]) -> None:
    """Call ``action`` after the load, and again if it fails as a fault of the round allows. The
    first write after an open reports a loss that no caller has received, once
    (docs/reference/guarantees.md, "Errors")."""
    try:
        action()
    except InterruptedByFaultError as error:
        workload.interrupted(worker, error)
        action()
