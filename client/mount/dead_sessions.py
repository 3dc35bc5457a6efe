"""Ends the sessions of a killed mount when its mount point is mounted again.

They would otherwise stay silent, and hold their deleted files (`docs/design/outages.md`). Each
mount lists its sessions in its status file, which it keeps locked.
"""

import logging
from collections.abc import Sequence
from contextlib import suppress

import trio

from ...fs.errors import TideError
from ...fs.messages.meta import CheckHistory, CloseSession, GetReply, Position
from ..client import Client
from ..servers.metaserver import MetaClient
from .status_file import Sessions, StatusFile

log = logging.getLogger(__name__)

POLL_S = 0.5
UNUSED_SEQUENCE = 2**62


async def keep_listed(clients: Sequence[Client], status_file: StatusFile) -> None:
    """Keep the sessions in the status file current, until cancelled."""
    while True:
        # Mode coda is never silent.
        metas = [client.meta for client in clients if client.disconnection is None]
        listed = status_file.sessions
        if listed is None or listed.ids != [meta.session for meta in metas]:
            with suppress(TideError):
                status_file.set_sessions(await sessions_of(metas) or listed)
        await trio.sleep(POLL_S)


async def sessions_of(metas: Sequence[MetaClient]) -> Sessions | None:
    """The sessions of these clients; None if no history is known to contain them."""
    if not metas or not all(meta.is_linked for meta in metas):
        return None
    ids = [meta.session for meta in metas]
    meta = metas[0]
    now = (await meta.relay(CheckHistory(Position()))).now
    return Sessions(meta.cluster, meta.history, now, ids) if now.term else None


async def end_sessions(meta: MetaClient, dead: Sessions) -> None:
    """End the sessions of a dead process, as soon as the servers answer."""
    for session in dead.ids:
        while True:
            try:
                if meta.is_linked:
                    await _end(meta, dead, session)
                    break
            except TideError as error:
                if not error.retryable:
                    log.info("session %d of a killed mount is left to expire: %s", session, error)
                    break
            await trio.sleep(POLL_S)


async def _end(meta: MetaClient, dead: Sessions, session: int) -> None:
    if (meta.cluster, meta.history) != (dead.cluster, dead.history):
        return
    if not (await meta.relay(CheckHistory(dead.position))).continues:
        return  # session ids repeat in a restored copy
    # Closing a live session would not fence its chunk writes. GetReply expires the session, and
    # knows the outcome of an unused sequence number only after that.
    if (await meta.relay(GetReply(session, 0, UNUSED_SEQUENCE))).is_known:
        await meta.relay(CloseSession(session))
        log.info("ended session %d of a killed mount", session)
