"""Tells a returning client what became of its requests, and of the history that it knew."""

from ...fs.errors import Code, TideError
from ...fs.messages.meta import CheckHistory, GetReply, HistoryChecked, Position, StoredReply
from ..state.entries import NameTerm
from ..state.read_requests import Answer
from ..state.versions import NAMED_TERMS
from .leader import Leader

NAME_BYTES = 16


def get_reply(leader: Leader, request: GetReply, machine: int) -> Answer:
    """Answer ``GetReply``. ``machine``: the caller, if its access is limited; else 0."""
    sessions = leader.state.tables.sessions
    if sessions.retained_for(request.session) != machine:
        return Answer(StoredReply(is_known=False))
    last = sessions.slot(request.session, request.slot)
    if last is not None and last.sequence >= request.sequence:
        is_known = last.sequence == request.sequence
        return Answer(StoredReply(is_known, last.fields if is_known else None))
    if sessions.get(request.session) is not None:
        leader.sessions.expire_now(request.session)
        raise TideError(Code.BUSY, f"session {request.session} is being ended")
    return Answer(StoredReply(is_known=True))


async def check_history(leader: Leader, request: CheckHistory) -> Answer:
    """Answer ``CheckHistory``."""
    tables, totals = leader.state.tables, leader.state.totals
    if totals.version >= NAMED_TERMS and tables.terms.last_in(totals.applied_term) is None:
        try:
            await leader.driver.perform(NameTerm(leader.ports.randomness.bytes(NAME_BYTES)))
        except TideError as error:
            if error.code is not Code.NO_SPACE:  # a cluster with a full log stays readable
                raise
    recovery = tables.recoveries.last
    continues = tables.terms.continues(request.known, 0 if recovery is None else recovery.term)
    now = tables.terms.last_in(totals.applied_term) or Position()
    return Answer(HistoryChecked(continues, now))
