"""Let other machines use a cluster on this one: the requests to its leader, and tokens."""

from collections.abc import Awaitable, Callable
from hashlib import sha256
from typing import TypeVar

import msgspec

from ...fs.access.tokens import SECRET_BYTES, new_token
from ...fs.messages.access import Access, AddAccess
from ...fs.messages.raft import ChangeMembers
from ...fs.ports.randomness import RealRandomness
from ..console import say
from ..exits import Exit, Failure
from ..local_cluster import access as files
from ..local_cluster.cluster import Cluster
from ..local_cluster.mount_refs import started
from .session import Session, in_session
from .target import Target

T = TypeVar("T")

_TCP = "tcp:"


def ask(cluster: Cluster, work: Callable[[Session], Awaitable[T]]) -> T:
    """Ask the leader. Servers that do not run are started for that."""
    with started(cluster.folder, say):
        return in_session(Target(str(cluster.folder)), work)


def reached_at(cluster: Cluster) -> str:
    """The SOURCE by which other machines reach the cluster. Failure: they cannot."""
    if not cluster.file.secured:
        raise Failure(
            Exit.WRONG,
            f"everybody who can reach its ports can use {cluster.folder}: close them first, with"
            f" `tidefs access enable {cluster.folder} --address HOST`",
        )
    found = [one for one in cluster.metaserver_addresses() if one.startswith(_TCP)]
    if not found:
        raise Failure(
            Exit.WRONG, f"{cluster.folder} has no ports: create a cluster with `tidefs up`"
        )
    return ",".join(address.removeprefix(_TCP) for address in found)


async def let_in(session: Session, cluster: Cluster, access: Access) -> str:
    """Let a machine in; its token, in front of the SOURCE. The metaservers tell the addresses of
    each other, which it must be able to use."""
    own = [cluster.place(member) for member in cluster.file.confirmed()]
    await session.ask(ChangeMembers(own, []))
    secret = RealRandomness().bytes(SECRET_BYTES)
    token = sha256(secret).digest()
    await session.ask(AddAccess(msgspec.structs.replace(access, token=token)))
    words = new_token(secret, files.authority(cluster.folder).encode())
    return f"{words}@{reached_at(cluster)}"
