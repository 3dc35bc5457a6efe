"""Operations that start a session, make it silent, and end it."""

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.limits import SESSION_LEASE_MS
from ....fs.messages.base import Message
from ....fs.messages.meta import SessionOpened
from ....fs.replicated_limits import SESSION_SLOTS
from ..effects import Context, SessionEnded, SessionSilenced, SessionStarted, SilenceEnded
from ..entries import (
    EndProtection,
    EndSession,
    InheritSession,
    RevokeLocks,
    SilenceSession,
    StartSession,
)
from ..locks.session_end import (
    end_locks,
    grant_after_revocation,
    move_locks,
    needs_protection,
    revoke_locks,
    silence_locks,
)
from ..records import SessionRecord
from ..tables.catalog import Tables
from ..tables.sessions import MACHINE_BYTES, NONCE_BYTES, check_nonce
from ..tables.silent_sessions import SilentSession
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
            if request.ends_with_lease:
                tables.sessions.end_with_lease(session)
            context.effects.append(SessionStarted(session))
        return SessionOpened(session, SESSION_LEASE_MS, SESSION_SLOTS)

    return perform


@unconditional(EndSession)
def end_session(tables: Tables, request: EndSession, context: Context) -> None:
    """End a session. An ended session is not an error, because a repetition must not fail."""
    session = request.session
    expired = request.expired
    if (record := tables.sessions.get(session)) is not None:
        granted = end_locks(tables.locks, session, expired=expired, token=context.log_index)
        _drop(tables, record, context, expired=expired)
        context.effects.extend((SessionEnded(session, expired), *granted))
    elif session in tables.sessions.silent:
        granted = end_locks(tables.locks, session, expired=True, token=context.log_index)
        tables.sessions.drop_silent(session)
        context.effects.extend((SilenceEnded(session, heir=0), *granted))


@unconditional(SilenceSession)
def silence_session(tables: Tables, request: SilenceSession, context: Context) -> None:
    """End all of a session that its client can acquire again, or that others wait for."""
    session = request.session
    sessions = tables.sessions
    if (record := sessions.get(session)) is not None:
        silent = SilentSession(record, context.cluster_ns)
        sessions.silent.add(silent, request.open_inodes)
        if request.leased_volumes:
            sessions.silent.set_leased_volumes(session, request.leased_volumes)
        protects = request.protects
        granted = silence_locks(tables.locks, session, context.log_index, is_protected=protects)
        if protects and needs_protection(tables.locks, session):
            sessions.silent.protect(session)
        _drop(tables, record, context, expired=True)
        context.effects.extend((SessionSilenced(session), *granted))


@unconditional(EndProtection)
def end_protection(tables: Tables, request: EndProtection, context: Context) -> None:
    """Treat a protected session as if it fell silent now, without protection."""
    session = request.session
    silent = tables.sessions.silent
    if silent.is_protected(session):
        silent.end_protection(session)
        effects = silence_locks(tables.locks, session, context.log_index, is_protected=False)
        context.effects.extend(effects)


def _drop(tables: Tables, record: SessionRecord, context: Context, *, expired: bool) -> None:
    tables.sessions.drop(record, context.log_index)
    for _, handle in () if expired else tables.writers.some(record.session):
        tables.writers.drop(handle, record.session)
    tables.quotas.budgets.release(record.session)
    tables.write_back_logs.end(record.session, context.cluster_ns, expired=expired)


@unconditional(InheritSession)
def inherit_session(tables: Tables, request: InheritSession, context: Context) -> None:
    """The heir gets no locks if it has its own, so that it stays within the limit."""
    sessions = tables.sessions
    heir = request.session
    if request.silent not in sessions.silent or sessions.get(heir) is None:
        return
    if tables.locks.count(heir):
        inodes = tables.locks.inodes_of(request.silent)
        for inode in inodes:
            context.effects.extend(revoke_locks(tables.locks, [request.silent], inode))
        context.effects.extend(grant_after_revocation(tables.locks, inodes, context.log_index))
    else:
        move_locks(tables.locks, request.silent, heir)
    sessions.drop_silent(request.silent)
    context.effects.append(SilenceEnded(request.silent, heir))


@unconditional(RevokeLocks)
def revoke(tables: Tables, request: RevokeLocks, context: Context) -> None:
    """Revoke the locks that another session has tested."""
    silent = [session for session in request.sessions if session in tables.sessions.silent]
    if tables.inodes.get(request.inode) is not None:
        context.effects.extend(revoke_locks(tables.locks, silent, request.inode))
        granted = grant_after_revocation(tables.locks, [request.inode], context.log_index)
        context.effects.extend(granted)
