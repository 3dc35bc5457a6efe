"""Health checks of the certificate authority."""

from collections.abc import Iterator

import trio

from ....fs.limits import RENEW_WAIT_MS
from ....fs.messages.authority import Phase
from ....fs.messages.health import NOTICE, WARNING, Alert
from ..leader import Leader
from ..replacement import machines_of, replacement_in

COMMAND = "`tidefs access replace-authority SOURCE`"
REFUSAL_SHOWN_S = 2 * RENEW_WAIT_MS / 1000
"""A running process repeats its request within this time."""


def check_authority(leader: Leader) -> Iterator[Alert]:
    """The findings about the authority and about keys."""
    yield from _replacement(leader)
    yield from _refused_keys(leader)


def _replacement(leader: Leader) -> Iterator[Alert]:
    """Report a replacement that is advisable, is incomplete, or was missed by machines."""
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
    behind = machines_of(holder for holder in found.holders if not holder.is_current)
    if not is_steady:
        yield Alert(
            "AUTHORITY_REPLACEMENT_INCOMPLETE",
            WARNING,
            f"the replacement of the certificate authority waits for {behind or 'the metaservers'}",
            f"start what it waits for, or add `--force` to {COMMAND}",
        )
    elif behind:
        yield Alert(
            "AUTHORITY_REPLACEMENT_MISSED",
            NOTICE,
            f"{behind} may still trust the old certificate authority",
            "start the servers or a mount there, or remove the access",
        )


def _refused_keys(leader: Leader) -> Iterator[Alert]:
    """Report a server or machine that has requested a renewal with an unrecorded key.

    Such a request needs no authentication, so only a key that the current authority has certified
    causes a warning. The code for ``readmit`` is not shown, because it may be that of an impostor.
    """
    since_s = trio.current_time() - REFUSAL_SHOWN_S
    recent = {
        name: key for name, (key, at_s) in leader.driver.refused_keys.items() if at_s > since_s
    }
    if not recent:
        return
    now_s = leader.ports.clock.wall_ns() // 10**9
    for holder in replacement_in(
        leader.state, leader.driver.core.configuration, now_s, b""
    ).holders:
        for is_certified, severity in ((True, WARNING), (False, NOTICE)):
            if recent.get((holder.role, holder.number, is_certified), holder.key) != holder.key:
                yield Alert(
                    "KEY_REFUSED",
                    severity,
                    f"{holder.role} {holder.number:016x} on {machines_of([holder])} is refused a"
                    " new certificate, because its key is not recorded",
                    "run the `tidefs access readmit` command from its log or error message; if it"
                    " shows none, another machine uses its name",
                )
                break
