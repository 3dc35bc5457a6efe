"""Let other machines use a cluster: the requests to its leader, and tokens."""

from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from hashlib import sha256
from typing import TypeVar

import msgspec

from ...fs.access.keyring import Keyring, own_folder
from ...fs.access.tokens import SECRET_BYTES, new_token
from ...fs.messages.access import Access, AddAccess
from ...fs.messages.raft import ChangeMembers
from ...fs.ports.randomness import RealRandomness
from ..console import say
from ..exits import Exit, Failure
from ..local_cluster import access as files
from ..local_cluster.mount_refs import started
from .session import Session, in_session
from .target import Target

T = TypeVar("T")

_TCP = "tcp:"


def ask(target: Target, work: Callable[[Session], Awaitable[T]]) -> T:
    """Ask the leader. Servers in a folder that do not run are started for that."""
    with nullcontext() if target.cluster is None else started(target.cluster.folder, say):
        return in_session(target, work)


def authority_of(target: Target) -> str:
    """The certificate of the cluster's authority; empty: this user knows of none."""
    if target.cluster is not None:
        return files.authority(target.cluster.folder) if target.cluster.file.secured else ""
    own = filter(None, map(Keyring(own_folder()).find, target.addresses))
    return next((one.authority for one in own), "")


def check_closed(target: Target) -> None:
    """Failure: everybody may use the cluster, or this user may not."""
    if authority_of(target):
        return
    if target.cluster is None:
        raise Failure(
            Exit.WRONG,
            f"you have no identity for {target.name}: give the folder of the cluster, or close one"
            " that has none with `tidefs access issue`",
        )
    raise Failure(
        Exit.WRONG,
        f"everybody who can reach its ports can use {target.name}: close them first, with"
        f" `tidefs access enable {target.name} --address HOST`",
    )


def reached_at(target: Target) -> str:
    """The SOURCE by which other machines reach the cluster. Failure: they cannot."""
    check_closed(target)
    found = [one for one in target.metaserver_addresses() if one.startswith(_TCP)]
    if not found:
        raise Failure(Exit.WRONG, f"{target.name} has no ports: create a cluster with `tidefs up`")
    return ",".join(address.removeprefix(_TCP) for address in found)


async def let_in(session: Session, target: Target, access: Access) -> str:
    """Let a machine in; its token, in front of the SOURCE. The metaservers tell the addresses of
    each other, which it must be able to use."""
    cluster = target.cluster
    if cluster is not None:
        own = [cluster.place(member) for member in cluster.file.confirmed()]
        await session.ask(ChangeMembers(own, []))
    secret = RealRandomness().bytes(SECRET_BYTES)
    token = sha256(secret).digest()
    await session.ask(AddAccess(msgspec.structs.replace(access, token=token)))
    return f"{new_token(secret, authority_of(target).encode())}@{reached_at(target)}"
