"""Maintains the list of servers that an invited machine is authorised to run.

The list is part of the machine's access record. A machine without the authority's key receives
certificates only for the servers in that list.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from ....fs.errors import Code, TideError
from ....fs.messages.access import AddAccess, ListAccess
from ....fs.messages.hello import METASERVER
from ...exits import Exit, Failure
from ...local_cluster import access
from ...local_cluster.cluster_file import Member
from ..leader.session import Session, in_session
from ..leader.target import Target
from .enrolment import UPGRADE_FIRST


def allow(target: Target, new: Sequence[Member]) -> None:
    """Add servers that are about to be created to the access of this machine."""
    cluster = target.cluster
    assert cluster is not None
    number = access.machine_number(cluster.directory, cluster.file.cluster)
    if number is None:
        return
    present = {one for member in cluster.file.members for one in (member.server, *member.replaces)}
    has_new_metaserver = any(member.role == METASERVER for member in new)

    async def work(session: Session) -> None:
        listed = (await session.call(ListAccess())).accesses
        own = next((one for one in listed if one.number == number), None)
        if own is None:
            raise Failure(Exit.FAILURE, "this machine has no access any more: invite it again")
        kept = [
            (role, server)
            for role, server in own.servers
            if server in present or (role == METASERVER and not has_new_metaserver)
        ]
        servers = [*kept, *((member.role, member.server) for member in new)]
        try:
            await session.call(AddAccess(replace(own, servers=servers)))
        except TideError as error:
            if error.code is not Code.EXISTS:
                raise
            raise Failure(Exit.FAILURE, UPGRADE_FIRST) from None

    in_session(target, work)
