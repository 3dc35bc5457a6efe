"""Sends the reports of a participant to the leader of the home cluster."""

import trio

from ....fs.access.identity_network import IdentityNetwork, without_tls
from ....fs.access.one_request import with_peer
from ....fs.errors import Code, TideError
from ....fs.limits import MOVE_REPORT_TIMEOUT_MS
from ....fs.messages.hello import CLIENT, METASERVER
from ....fs.messages.referrals import Coordinator, MoveProgress, ReportMove
from ....fs.ports import Ports
from ....fs.rpc.handshake import Identity
from ....fs.tls.network import Credentials, TlsNetwork


async def report_to(ports: Ports, coordinator: Coordinator, request: ReportMove) -> MoveProgress:
    """Ask all metaservers at once, of which only the leader answers. Raises DISCONNECTED."""
    contact = coordinator.contact
    network = ports.network
    if contact.is_secured and not coordinator.authority:  # any server would be trusted
        raise TideError(Code.DISCONNECTED, "the authority of the home cluster is missing")
    if contact.is_secured or isinstance(network, IdentityNetwork):
        # A move that began before its home cluster had an authority cannot verify that cluster.
        anonymous = Credentials("", "", coordinator.authority.decode(errors="replace"))
        network = TlsNetwork(
            without_tls(network),
            anonymous,
            admits=lambda certificate: certificate.principal.role == METASERVER,
        )
    ports = ports._replace(network=network)
    identity = Identity(contact.cluster, CLIENT, 0)
    answers: list[MoveProgress] = []
    failures = {address: f"{address} does not answer" for address in contact.addresses}

    async def ask(address: str) -> None:
        try:
            answers.append(
                await with_peer(ports, identity, address, lambda peer: peer.call(request))
            )
        except TideError as error:
            failures[address] = error.detail
        else:
            scope.cancel()

    with trio.move_on_after(MOVE_REPORT_TIMEOUT_MS / 1000) as scope:
        async with trio.open_nursery() as nursery:
            for address in contact.addresses:
                nursery.start_soon(ask, address)
    if not answers:
        raise TideError(Code.DISCONNECTED, "; ".join(failures.values()))
    return answers[0]
