"""`tidefs cluster rejoin`: attaches the chunkservers of another machine to a recovered group."""

import tempfile
from collections.abc import Sequence
from pathlib import Path

from msgspec.structs import replace

from ...fs.access.keyring import IDENTITY
from ...fs.access.tokens import Token
from ...fs.errors import Code, TideError
from ...fs.ids import ServerId, server_name
from ...fs.messages.hello import CHUNKSERVER, METASERVER
from ...fs.messages.raft import MemberStatus
from ...metaserver.state.new_history import FIRST_TERM
from ..admin.group_view import GroupObserver
from ..admin.joining import renew_identities
from ..admin.rpc_client import RpcClient, Way, run_with_client
from ..console import count, say
from ..exits import Exit, Failure
from ..local_cluster.access import identify_owner
from ..local_cluster.cluster import Cluster, open_cluster
from ..local_cluster.folder import MEMBERS_LOCK_FILE, locked
from . import directory


def rejoin(folder: Path, addresses: Sequence[str], token: Token | None) -> list[str]:
    """Retire the former metaservers of a directory, and restart its chunkservers for the group at
    these addresses. ``token``: for a machine that the group does not know."""
    folder = open_cluster(folder).folder
    with locked(folder, say, MEMBERS_LOCK_FILE), locked(folder, say):
        cluster = open_cluster(folder)
        chunkservers = cluster.file.of(CHUNKSERVER)
        if not chunkservers:
            raise Failure(
                Exit.USAGE,
                f"{folder} has no chunkserver: stop it with `tidefs down {folder}`, and delete it",
            )
        if token is not None:
            renew_identities(token, addresses, cluster, chunkservers)
        _check_replaced(cluster, _leader(cluster, addresses))
        cluster.stop(say, kill=True)
        file = replace(cluster.file.with_members(chunkservers), elsewhere=list(addresses))
        kept = directory.change_metaservers(cluster, file)
        directory.start(cluster)
    running = count(len(chunkservers), "chunkserver runs", "chunkservers run")
    return [*kept, f"{folder}: {running} for the group at {', '.join(addresses)}"]


def _leader(cluster: Cluster, addresses: Sequence[str]) -> MemberStatus:
    async def ask(client: RpcClient) -> MemberStatus:
        leader = (await GroupObserver(client, [], addresses).wait_leader()).leader
        assert leader is not None
        assert leader.status is not None
        return leader.status

    with tempfile.TemporaryDirectory(prefix="tidefs-identity.") as name:
        if cluster.file.secured:
            identify_owner(cluster.folder, cluster.file.cluster, Path(name))
        try:
            return run_with_client(Way(cluster.file.cluster, Path(name) / IDENTITY), ask)
        except TideError as error:
            if error.code is not Code.ACCESS_DENIED:
                raise
    server = server_name(ServerId(cluster.file.of(CHUNKSERVER)[0].server))
    raise Failure(
        Exit.LACKING,
        "the group does not know this machine, which may have joined after the backup. On the"
        f" machine of the metaserver, run: tidefs cluster readmit DIR NAME {server}",
    )


def _check_replaced(cluster: Cluster, leader: MemberStatus) -> None:
    """A metaserver may be retired only if a recovery has replaced its group."""
    members = {place.server for place in leader.configuration.places}
    for member in cluster.file.of(METASERVER):
        if member.server in members:
            raise Failure(
                Exit.USAGE,
                f"{member.name} in {cluster.folder} is a member of that group, so this machine need"
                " not rejoin",
            )
    if leader.term < max(FIRST_TERM, directory.chunkserver_term(cluster)):
        raise Failure(
            Exit.USAGE,
            "that group is not the result of the latest recovery: give the address that `tidefs"
            " cluster recover` or `tidefs backup restore` has printed",
        )
