"""Operations on sessions: StartSession and EndSession."""

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.limits import SESSION_LEASE_MS
from ....fs.messages.base import Message
from ....fs.messages.meta import SessionOpened
from ....fs.replicated_limits import SESSION_SLOTS
from ..effects import Context, SessionEnded, SessionStarted
from ..entries import EndSession, StartSession
from ..locks.wait_queue import end_locks
from ..records import SessionRecord
from ..tables.catalog import Tables
from ..tables.sessions import MACHINE_BYTES, NONCE_BYTES, check_nonce
from .registry import Perform, operation, unconditional

HOST_MAX_BYTES = 255


@operation(StartSession)
def start_session(tables: Tables, request: StartSession, payload: Buffer) -> Perform:
    """Return the live session with this nonce, or start a session."""
    if len(request.nonce) != NONCE_BYTES + MACHINE_BYTES or tables.accesses.authority() is None:
        check_nonce(request.nonce)
    if len(request.host.encode()) > HOST_MAX_BYTES:
        raise TideError(Code.INVALID, f"a host's name has at most {HOST_MAX_BYTES} bytes")

    def perform(context: Context) -> Message:
        session = tables.sessions.find(request.nonce)
        if session == 0:
            session = context.log_index
            tables.sessions.add(
                SessionRecord(
                    session,
                    request.nonce,
                    request.host,
                    request.pid,
                    context.time_ns,
                    request.leases,
                )
            )
            if request.retains_replies:
                tables.sessions.retain(session)
            context.effects.append(SessionStarted(session))
        return SessionOpened(session, SESSION_LEASE_MS, SESSION_SLOTS)

    return perform


@unconditional(EndSession)
def end_session(tables: Tables, request: EndSession, context: Context) -> None:
    """End a session. An ended session is not an error, because a repetition must not fail."""
    record = tables.sessions.get(request.session)
    if record is not None:
        granted = end_locks(
            tables.locks, record.session, expired=request.expired, token=context.log_index
        )
        tables.sessions.drop(record, context.log_index)
        for _, handle in () if request.expired else tables.writers.some(record.session):
            tables.writers.drop(handle, record.session)
        tables.quotas.budgets.release(record.session)
        tables.write_back_logs.end(record.session, context.cluster_ns, expired=request.expired)
        context.effects.append(SessionEnded(record.session, request.expired))
        context.effects.extend(granted)
