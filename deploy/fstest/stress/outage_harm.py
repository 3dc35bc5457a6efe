"""Finds in the flight recorders what an outage can have cost a mount (docs/design/outages.md)."""

from collections.abc import Sequence

from ....fs.flight_recorder import Detail, Event
from .checkers.exposure import RECOVERY_S
from .model import Harm

WRITE_LEASES = "write lease granted", "write lease reclaimed or implied"


def harm_of(began_s: float, of_client: Sequence[Event], of_leaders: Sequence[Event]) -> Harm:
    """The harm of an outage, from events in the order of time. PENDING: the client has not
    returned yet."""
    sessions = {one.details["session"] for one in of_client if "session" in one.details}
    expiries = [
        one
        for one in of_leaders
        if one.kind == "session ended" and one.details["session"] in sessions
        if one.at_ns >= began_s * 1e9
    ]
    harms = (_harm_of_expiry(one, began_s, sessions, of_leaders) for one in expiries)
    return max(harms, default=Harm.NONE)


def _harm_of_expiry(
    expiry: Event, began_s: float, sessions: set[Detail], events: Sequence[Event]
) -> Harm:
    own = [one for one in events if one.details.get("session") == expiry.details["session"]]
    end = next((one for one in own if one.kind == "silence ended"), None)
    if end is None:
        return Harm.PENDING
    if not end.details["heir"] or any(one.kind == "locks revoked" for one in own):
        return Harm.LOSS
    # The leader ends a lease when it sends the recall, which can be shortly before the outage.
    recent = [one for one in own if one.at_ns >= (began_s - RECOVERY_S) * 1e9]
    leased = {one.inode for one in own if one.kind in WRITE_LEASES}
    leased &= {one.inode for one in recent if one.kind == "lease ended"}
    later = [one for one in events if one.inode in leased and one.at_ns >= expiry.at_ns]
    of_others = [
        one for one in later if "session" in one.details and one.details["session"] not in sessions
    ]
    # A new atime does not raise ``change``. After its return, the mount itself changes the inodes.
    stored = [one for one in events if one.kind == "inode stored" and one.inode in leased]
    before, after = (
        {one.inode: one.details["change"] for one in stored if one.at_ns < limit.at_ns}
        for limit in (expiry, end)
    )
    if before != after or any(one.kind in WRITE_LEASES for one in of_others):
        return Harm.LOSS
    is_recalled = any(one.kind == "recall complete" for one in later)
    return Harm.DELAY if of_others or is_recalled else Harm.NONE
