"""Health checks of the volumes that have a copy in another cluster."""

import os
import re
from collections.abc import Iterator

from ....fs.attributes import (
    MIRROR_NEEDED_XATTR,
    MIRROR_OBSTACLES_XATTR,
    MIRROR_ROUND_XATTR,
    MIRROR_STATE_XATTR,
    MIRROR_XATTR,
)
from ....fs.escapes import on_one_line
from ....fs.messages.health import NOTICE, WARNING, Alert
from ....fs.messages.volumes import MIRROR_STATE_VOLUME, Role
from ....fs.process.quantities import format_clock
from ....fs.replicated_limits import NAME_MAX_BYTES
from ...state.records import VolumeRecord
from ...state.tables.catalog import Tables
from ..leader import Leader

FINDINGS_LISTED = 10
_TEXT_MAX = 1_000
_MIRROR_MARK = re.compile(rb"(\d{1,20}) (\d{1,20})")


def mirror_lags(leader: Leader) -> list[tuple[str, float, float]]:
    """For each target volume of a mirror: its name, its lag and the limit, in seconds."""
    tables = leader.state.tables
    now_ns = leader.ports.clock.wall_ns()
    found = []
    for volume in _living(tables):
        if mark := _MIRROR_MARK.fullmatch(tables.xattrs.get(volume.root, MIRROR_XATTR) or b""):
            found.append((volume.name, max(0, now_ns - int(mark[1])) / 1e9, int(mark[2]) / 1e9))
    return found


def mirror_lag(leader: Leader) -> Iterator[Alert]:
    """Report the target volumes of a mirror that are too far behind their source."""
    if late := [(lag_s, name) for name, lag_s, limit_s in mirror_lags(leader) if lag_s > limit_s]:
        lag_s, name = max(late)
        cause = f"the mirror of volume {name} is {format_clock(lag_s, with_hours=True)} behind"
        if len(late) > 1:
            cause += f" ({len(late)} volumes are late)"
        remedy = "see `tidefs mirror status TARGET`, and the output of `tidefs mirror run`"
        yield Alert("MIRROR_LAG", WARNING, cause, remedy)


def check_promotion(leader: Leader) -> Iterator[Alert]:
    """Report what would prevent a promotion: the findings of the last mirror command, and what was
    removed since."""
    causes = [*_obstacles(leader.state.tables)]
    if more := causes[FINDINGS_LISTED:]:
        causes[FINDINGS_LISTED:] = [f"{len(more)} more volumes cannot be promoted"]
    remedy = "`tidefs mirror promote TARGET --dry-run` names the remedy"
    return (Alert("MIRROR_UNPROTECTED", WARNING, cause, remedy) for cause in causes)


def _obstacles(tables: Tables) -> Iterator[str]:
    volumes = _living(tables)
    states = [volume.root for volume in volumes if volume.name == MIRROR_STATE_VOLUME]
    states = [root for root in states if tables.xattrs.get(root, MIRROR_STATE_XATTR)]
    for root in states:
        noted = tables.xattrs.get(root, MIRROR_OBSTACLES_XATTR) or b""
        yield from map(_printable, noted.decode(errors="replace").splitlines())
        needed = (tables.xattrs.get(root, MIRROR_NEEDED_XATTR) or b"").split()
        if {*needed} - {b"%d" % volume.root for volume in volumes}:
            yield "a standby volume that a promotion needs was removed"
    for volume in volumes:
        is_standby = tables.volume_roles.of(volume.root) is Role.STANDBY
        if not (is_standby and tables.xattrs.get(volume.root, MIRROR_XATTR)):
            continue
        snapshot = (tables.xattrs.get(volume.root, MIRROR_ROUND_XATTR) or b"")[:NAME_MAX_BYTES]
        if not states:
            yield f"volume {volume.name} is a standby, but {MIRROR_STATE_VOLUME} was removed"
        elif snapshot and tables.history.list.named(volume.root, snapshot) is None:
            name = _printable(os.fsdecode(snapshot))
            yield f"volume {volume.name} lacks {name}, the snapshot of its last round"


def check_rivals(leader: Leader) -> Iterator[Alert]:
    """Report the volumes that were found to be active in another cluster too."""
    tables = leader.state.tables
    names = dict[str, list[str]]()
    for record in tables.volume_roles.all():
        if record.rival is not None and record.role is Role.ACTIVE:
            other = _printable(record.rival.name)
            names.setdefault(other, []).append(tables.volumes.get(record.root).name)
    for other, volumes in sorted(names.items())[:FINDINGS_LISTED]:
        cause = f"both this cluster and {other} accept changes of {_listed(volumes)}"
        remedy = (
            "run `tidefs mirror demote OLD NEW`, where NEW is the cluster that stays in use. If the"
            " other cluster is gone for good, run `tidefs mirror promote SOURCE --force` here"
        )
        yield Alert("TWO_ACTIVE_COPIES", WARNING, cause, remedy)


def check_demoted(leader: Leader) -> Iterator[Alert]:
    """Explain why the volumes of a former source refuse changes."""
    tables = leader.state.tables
    demoted = [
        record
        for record in tables.volume_roles.all()
        if record.role is Role.RETIRED and record.partner
    ]
    if demoted:
        names = _listed([tables.volumes.get(record.root).name for record in demoted])
        cause = f"`tidefs mirror demote` has retired {names}, so changes fail with EROFS"
        remedy = (
            "finish the switch: repeat that command if it has failed, promote the other cluster,"
            " and mirror from there to this one. `tidefs volume remove` deletes a volume that the"
            " other cluster has dropped"
        )
        yield Alert("VOLUMES_RETIRED", NOTICE, cause, remedy)


def _living(tables: Tables) -> list[VolumeRecord]:
    return [volume for volume in tables.volumes.all() if not volume.removed]


def _listed(volumes: list[str]) -> str:
    more = f" and {len(volumes) - 1} more" if len(volumes) > 1 else ""
    return f"volume {volumes[0]}{more}"


def _printable(text: str) -> str:
    """A client has written the text."""
    return on_one_line(text[:_TEXT_MAX])
