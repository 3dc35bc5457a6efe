"""A metaserver that is no member offers itself to the leader as a spare."""

import logging
from collections.abc import Callable, Sequence
from functools import partial

import trio

from ...fs.access.one_request import with_peer
from ...fs.errors import TideError
from ...fs.log import WarningLimiter
from ...fs.messages.locations import ServerAddress
from ...fs.messages.raft import GetMember
from ...fs.messages.steering import OfferSpare
from ...fs.ports import Ports
from ...fs.rpc.handshake import Identity
from ...fs.rpc.peer import Peer

RETRY_S = 0.5
ATTEMPT_S = 5.0

log = logging.getLogger(__name__)


async def offer_as_spare(
    ports: Ports,
    identity: Identity,
    own: ServerAddress,
    addresses: Sequence[str],
    is_member: Callable[[], bool],
) -> None:
    """Offer at each address in turn, and at those of the members found there, until the log
    arrives."""
    known = dict.fromkeys(addresses)
    once = WarningLimiter(log)

    async def offer(peer: Peer) -> None:
        status = await peer.call(GetMember())
        for member in status.configuration.places:
            known.update((found, None) for found in member.addresses if found.startswith("tcp:"))
        if status.leader == status.server:
            await peer.call(OfferSpare(own))

    attempt = partial(with_peer, ports, identity, work=offer)
    while not is_member():
        for address in [*known]:
            try:
                with trio.move_on_after(ATTEMPT_S):
                    await attempt(address)
            except TideError as error:
                once.warn(address, "cannot offer to be a spare at %s: %s", address, error)
        await trio.sleep(RETRY_S)
