"""Health checks of the certificate authority."""

from collections.abc import Iterator

from ....fs.messages.authority import Phase
from ....fs.messages.health import NOTICE, WARNING, Alert
from ..holders import machines_of, replacement_in
from ..leader import Leader

COMMAND = "`tidefs access replace-authority SOURCE`"


def check_authority(leader: Leader) -> Iterator[Alert]:
    """A replacement is advisable, is incomplete, or was missed by machines."""
    rotation = leader.state.tables.key_records.rotation()
    is_steady = rotation.phase is Phase.STEADY
    if is_steady and rotation.exposed_to:
        yield Alert(
            "AUTHORITY_EXPOSED",
            NOTICE,
            f"the key of the certificate authority is known to {', '.join(rotation.exposed_to)},"
            " whose access was removed",
            f"run {COMMAND}",
        )
    if is_steady and not rotation.generation:
        return
    now_s = leader.ports.clock.wall_ns() // 10**9
    found = replacement_in(leader.state, leader.driver.core.configuration, now_s, b"")
    behind = machines_of(one for one in found.holders if not one.is_current)
    if not is_steady:
        yield Alert(
            "AUTHORITY_REPLACEMENT_INCOMPLETE",
            WARNING,
            f"the replacement of the certificate authority waits for {behind or 'the metaservers'}",
            f"start or upgrade what it waits for, or add `--force` to {COMMAND}",
        )
    elif behind:
        yield Alert(
            "AUTHORITY_REPLACEMENT_MISSED",
            NOTICE,
            f"{behind} may still trust the old certificate authority",
            "start the servers or a mount there, with release 0.3, or remove the access",
        )
