"""Which machines may use the cluster, and how they get an identity.

The state has them, and the authority that vouches for them. Before ``tidefs access enable`` it has
neither; then the first leader takes the authority over from its files.
"""

from __future__ import annotations

import logging
from hashlib import sha256

from ...fs.access.authority_files import AUTHORITY, AUTHORITY_KEY, AuthorityFiles
from ...fs.errors import Code, TideError
from ...fs.messages.access import Access, AuthorityIs, Enrol, Enrolled, Identified, Identify
from ...fs.messages.hello import CLIENT
from ...fs.ports.network import Speaker
from ...fs.rpc.peer import Incoming
from ...fs.tls.certificates import Authority, check_public_key, issue
from ..replication.driver import Driver, perform_with_retry
from ..replication.peers.transport import Transport
from ..state.entries import SecureCluster, UseToken
from ..state.versions import ACCESS

log = logging.getLogger(__name__)


class Admission:
    """What one member knows of it. Any member answers; the leader decides."""

    def __init__(
        self, cluster: str, driver: Driver, transport: Transport, files: AuthorityFiles
    ) -> None:
        self._cluster = cluster
        self._driver = driver
        self._transport = transport
        self._files = files

    def access(self, speaker: Speaker) -> Access | None:
        """What a client may do, or the machine of a server; None: nothing."""
        state = self._driver.state
        if state.authority() is None:
            # A metaserver that has just joined knows nobody yet, and has nothing to guard.
            return Access(speaker.number, "", read_only=True)
        if speaker.role == CLIENT:
            return state.access(speaker.number)
        access = state.access(speaker.machine)
        is_known = access is not None and (speaker.role, speaker.number) in access.servers
        return access if is_known else None

    async def run(self) -> None:
        """Take over the files as soon as this member leads and the state can have them. For
        ever."""
        while True:
            term = await self._driver.wait_leading()
            await self._driver.until(lambda: self._has_version() or not self._driver.leads())
            key = self._files.text(AUTHORITY_KEY)
            if key and self._driver.leads() and self._driver.state.authority() is None:
                entry = SecureCluster(self._files.text(AUTHORITY).encode(), key.encode())
                try:
                    await perform_with_retry(self._driver, entry)
                except TideError as error:
                    log.warning("the cluster has no authority yet: %s", error)
            await self._driver.wait_not_leading(term)

    def _has_version(self) -> bool:
        return self._driver.state.totals.version >= ACCESS

    # --- identities --------------------------------------------------------------------------

    def tell_authority(self, incoming: Incoming) -> None:
        """Answer a ``GetAuthority``."""
        incoming.reply(AuthorityIs(self._authority().certificate))

    async def enrol(self, incoming: Incoming) -> None:
        """Answer an ``Enrol``, or have the leader do it."""
        request = incoming.request
        assert isinstance(request, Enrol)
        if self._driver.leads():
            incoming.reply(await self._enrol(request))
            return
        leader = self._transport.peer(self._driver.core.leader)
        if leader is None:
            raise TideError(Code.UNAVAILABLE, "no metaserver leads at the moment: try again")
        incoming.reply(await leader.call(request))

    async def _enrol(self, request: Enrol) -> Enrolled:
        authority = self._authority()
        check_public_key(request.public_key)  # before the token is used up
        access = await self._driver.perform(UseToken(sha256(request.secret).digest()))
        assert isinstance(access, Access)
        speaker = Speaker(self._cluster, CLIENT, access.number)
        log.info("%s has got an identity", access.name)
        certificate = issue(authority, speaker, request.public_key)
        return Enrolled(self._cluster, certificate, access.root, access.read_only, access.servers)

    async def identify(self, incoming: Incoming) -> None:
        """Answer an ``Identify``."""
        request, speaker = incoming.request, incoming.peer.speaker
        assert isinstance(request, Identify)
        await self._driver.confirm()
        access = None if speaker is None else self._driver.state.access(speaker.number)
        server = {} if access is None else dict(access.servers)
        if access is not None and (request.role, request.server) in access.servers:
            server[request.role] = request.server
        elif access is None or request.role not in server or request.server:
            raise TideError(Code.ACCESS_DENIED, f"this machine may not have a {request.role}")
        its = Speaker(self._cluster, request.role, server[request.role], access.number)
        log.info("%s has %s %016x", access.name, its.role, its.number)
        incoming.reply(Identified(issue(self._authority(), its, request.public_key)))

    def _authority(self) -> Authority:
        found = self._driver.state.authority()
        if found is None:
            raise TideError(
                Code.UNAVAILABLE, "the metaservers are being upgraded: try again when all are"
            )
        return Authority(*found)
