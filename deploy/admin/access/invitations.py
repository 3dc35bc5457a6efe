"""Issues and withdraws invitations: tokens with which any number of machines join a cluster."""

import time

from ....fs.messages.access import Access, ListAccess, RemoveAccess
from ...local_cluster.cluster_file import new_server_id
from ...terminal.console import shell_word
from ..leader.session import Session
from ..leader.target import Target
from .enrolment import authorise, with_leader

VALID_HOURS = 24


def invite_machines(target: Target) -> list[str]:
    """Issue an invitation, and return the lines that tell how to use it. Earlier invitations stay
    valid until they expire."""

    async def work(session: Session) -> str:
        now_s = int(time.time())
        await _withdraw(session, before_s=now_s)
        number = new_server_id()
        name = f"invitation-{number:016x}"
        record = Access(number, name, now_s + VALID_HOURS * 3_600, is_invitation=True)
        return await authorise(session, target, record)

    return [
        f"to add machines, run this on each within {VALID_HOURS} hours. Keep it secret: it gives"
        " access to all files",
        f"  tidefs join {shell_word(with_leader(target, work))} cluster",
    ]


def withdraw_invitations(target: Target) -> int:
    """Withdraw all invitations, and return their number."""
    return with_leader(target, _withdraw)


async def _withdraw(session: Session, before_s: float = float("inf")) -> int:
    records = (await session.call(ListAccess())).accesses
    names = [
        record.name for record in records if record.is_invitation and record.until_s < before_s
    ]
    for name in names:
        await session.call(RemoveAccess(name))
    return len(names)
