"""Enrols other machines in a cluster: access requests to the leader, and invitation tokens."""

from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from hashlib import sha256
from typing import TypeVar

import msgspec
import trio

from ....fs.access.keyring import Keyring, keyring_directory
from ....fs.access.tokens import SECRET_BYTES, new_token
from ....fs.messages.access import Access, AddAccess, ListAccess
from ....fs.messages.hello import CHUNKSERVER, METASERVER
from ....fs.messages.raft import ChangeMembers, GetMember, MemberStatus
from ....fs.ports.randomness import RealRandomness
from ...console import echo
from ...exits import Exit, Failure
from ...local_cluster import access as files
from ...local_cluster.mount_refs import started
from ..leader.session import Session, in_session
from ..leader.target import Target
from .limits import widening_warning

T = TypeVar("T")

_TCP = "tcp:"
UPGRADE_FIRST = (
    "not all metaservers run release 0.3 yet: upgrade them first, or use `tidefs cluster replace"
    " --address` with a metaserver that joined under another machine name"
)
LOST_AFTER_MS = 2_000
"""A member counts as running if the leader has received a message from it within this time."""
POLL_S = 0.1


def with_leader(target: Target, work: Callable[[Session], Awaitable[T]]) -> T:
    """Run ``work`` in a session with the leader. A stopped local cluster is started for the
    duration, unless it has metaservers on other machines."""
    cluster = target.cluster
    running = (
        nullcontext()
        if cluster is None or cluster.has_remote()
        else started(cluster.directory, echo)
    )
    with running:
        return in_session(target, work)


def authority_of(target: Target) -> str:
    """Return the certificate of the cluster's authority; empty if this user has none."""
    if target.cluster is not None:
        return files.authority(target.cluster.directory) if target.cluster.file.secured else ""
    own = filter(None, map(Keyring(keyring_directory()).find, target.addresses))
    return next((one.authority for one in own), "")


def check_secured(target: Target) -> None:
    """Failure if the cluster is unsecured, or if this user has no identity for it."""
    if authority_of(target):
        return
    if target.cluster is None:
        raise Failure(
            Exit.FAILURE,
            f"you have no identity for {target.name}: give the cluster directory, or secure a"
            " cluster that has no directory with `tidefs access issue`",
        )
    raise Failure(
        Exit.FAILURE,
        f"anyone who can reach its ports can use {target.name}: secure it first, with `tidefs"
        f" access enable {target.name} --address HOST`",
    )


def public_source(target: Target) -> str:
    """Return the SOURCE at which other machines reach the cluster. Failure if there is none."""
    check_secured(target)
    found = [one for one in target.metaserver_addresses() if one.startswith(_TCP)]
    if not found:
        raise Failure(
            Exit.FAILURE, f"{target.name} has no ports: create a cluster with `tidefs up`"
        )
    return ",".join(address.removeprefix(_TCP) for address in found)


async def authorise(session: Session, target: Target, access: Access) -> str:
    """Authorise a machine, and return its invitation: a token followed by the addresses of all
    members.

    The current addresses of the local members are recorded first, because the metaservers pass each
    other's addresses on to the machine. A warning is printed if the machine loses any limit.
    """
    cluster = target.cluster
    if cluster is not None:
        voters = (await session.call(GetMember())).configuration.voters
        own = [cluster.address_of(one) for one in cluster.file.confirmed() if one.server in voters]
        await session.call(ChangeMembers(own, []))
    secret = RealRandomness().bytes(SECRET_BYTES)
    token = sha256(secret).digest()
    warning = await widening_warning(session, target.name, access)
    await session.call(AddAccess(msgspec.structs.replace(access, token=token)))
    if warning:
        echo(warning)
    source = _source_of(await session.call(GetMember()), target)
    return f"{new_token(secret, authority_of(target).encode())}@{source}"


async def lost_members(session: Session, name: str) -> list[int]:
    """Return the members that belong to the named machine and are not running.

    Failure(BUSY) if the metaserver of an invited machine with this name is running.
    """
    leader = await _settled_status(session)
    listed = (await session.call(ListAccess())).accesses
    servers = [server for one in listed if one.name == name for server in one.servers]
    invited = {server for one in listed for role, server in one.servers if role != CHUNKSERVER}
    lost = []
    for server_address in leader.configuration.places:
        is_listed = (METASERVER, server_address.server) in servers
        is_silent = server_address.server in _silent(leader)
        if is_listed and not is_silent:
            raise Failure(
                Exit.BUSY,
                f"the metaserver of {name} is running and is a member of the group: choose another"
                " name, or stop it if it is to be replaced",
            )
        # The machine that created the cluster was never invited: it is known by its host name.
        if is_listed or (
            is_silent and server_address.host == name and server_address.server not in invited
        ):
            lost.append(server_address.server)
    return lost


async def _settled_status(session: Session) -> MemberStatus:
    """The leader's status, once each member has either replied since this call or fallen silent."""
    began_s = trio.current_time()
    while True:
        waited_ms = int((trio.current_time() - began_s) * 1000)
        leader = await session.call(GetMember())
        if not any(waited_ms <= ms < LOST_AFTER_MS for _, _, ms in leader.lag):
            return leader
        await trio.sleep(POLL_S)


def _silent(leader: MemberStatus) -> set[int]:
    return {server for server, _, ms in leader.lag if not 0 <= ms < LOST_AFTER_MS}


def _source_of(leader: MemberStatus, target: Target) -> str:
    """Join the addresses from the command line, which may be aliases, with those of all members,
    running members first."""
    silent = _silent(leader)
    server_addresses = sorted(
        leader.configuration.places, key=lambda server_address: server_address.server in silent
    )
    found = [
        *target.addresses,
        *(address for server_address in server_addresses for address in server_address.addresses),
    ]
    usable = [one for one in found if one.startswith(_TCP) and not one.startswith("tcp:0.0.0.0:")]
    return ",".join(address.removeprefix(_TCP) for address in dict.fromkeys(usable))
