"""The leader's part of `tidefs disk`: it checks a request and forwards it to the chunkserver."""

from ...fs.errors import Code, TideError
from ...fs.ids import ServerId, server_name
from ...fs.messages.access import OWNER
from ...fs.messages.disks import (
    ADD,
    ADOPT,
    DISKS_MAX,
    FAILED,
    ONLY_DISK,
    PATH_MAX_BYTES,
    REMOVE,
    ApplyToDisk,
    ChangeDisk,
    ClusterDisks,
    Disks,
    DisksReported,
    GetDisks,
    ListDisks,
    ReportDisks,
    ServerDisks,
)
from ...fs.messages.hello import CHUNKSERVER
from ...fs.ports.network import Principal
from ..chunks import locations
from ..chunks.last_replicas import files_only_on
from ..state.read_requests import Answer
from .leader import Leader
from .server_list import inode_list

LIST_TIMEOUT_MS = 3_000
CHANGE_TIMEOUT_MS = 55_000
NO_SERVER = 0


class DiskRequests:
    """Disk administration under one leader."""

    def __init__(self, leader: Leader) -> None:
        self._leader = leader
        self._servers = leader.chunks.servers
        self._connections = leader.chunks.connections

    def report(self, server: int, request: ReportDisks) -> Answer:
        """Answer a ``ReportDisks``."""
        if len(request.disks) > DISKS_MAX:
            raise TideError(Code.TOO_LARGE, f"a chunkserver has at most {DISKS_MAX} disks")
        chunks = self._leader.chunks
        if self._servers.set_disks(server, request.disks):
            chunks.changed()
        return Answer(DisksReported(chunks.versions.next() if request.after_loss else 0))

    async def list_all(self, request: ListDisks) -> Answer:
        """Answer a ``ListDisks``."""
        hosts = {one.server: one.address.host for one in self._leader.chunks.all_servers()}
        wanted = [server for server in sorted(hosts) if request.server in (0, server)]
        outcomes = await self._connections.call_all(wanted, GetDisks(), LIST_TIMEOUT_MS)
        found = []
        for server in wanted:
            outcome, known = outcomes[server], self._servers.get(server)
            is_up, error = self._servers.is_up(server), ""
            disks = [] if known is None else list(known.disks)
            if isinstance(outcome, Disks):
                disks = outcome.disks
            elif isinstance(outcome, TideError) and is_up:
                error = str(outcome)
            found.append(ServerDisks(server, hosts[server], is_up, error, disks))
        return Answer(ClusterDisks(found))

    async def change(self, request: ChangeDisk, principal: Principal | None) -> Answer:
        """Answer a ``ChangeDisk``."""
        if len(request.path) > PATH_MAX_BYTES or len(request.action) > PATH_MAX_BYTES:
            raise TideError(Code.INVALID, f"the path of a disk has at most {PATH_MAX_BYTES} bytes")
        if request.action in (ADD, ADOPT):
            self._check_may_add(request.server, principal)
        server = self._servers.get(request.server)
        name = f"chunkserver {server_name(ServerId(request.server))}"
        if server is None or not server.connected:
            raise TideError(Code.UNAVAILABLE, f"{name} is down: start it first")
        if request.action == REMOVE and not request.accept_loss:
            await self._check_no_loss(server, request.path)
        in_service = await self._in_service() if request.action == ADOPT else ()
        order = ApplyToDisk(request.action, request.path, in_service)
        return Answer(await self._connections.call(server.server, order, CHANGE_TIMEOUT_MS))

    async def _in_service(self) -> tuple[tuple[int, str], ...]:
        await self._leader.chunks.wait_settled()
        up = self._servers.up()
        return (
            *((one.server, ONLY_DISK) for one in up if not one.disks),
            *((one.server, disk.id) for one in up for disk in one.disks if disk.state != FAILED),
        )

    def _check_may_add(self, server: int, principal: Principal | None) -> None:
        """Check who adds a disk: access to files does not permit writing to another machine's
        directories."""
        if principal is None or principal.number == OWNER:
            return
        access = self._leader.state.access(principal.number)
        if access is None or not (access.is_owner or (CHUNKSERVER, server) in access.servers):
            raise TideError(
                Code.ACCESS_DENIED,
                "this machine may not add a disk to that chunkserver: use the machine of the"
                " chunkserver, or one with a metaserver",
            )

    async def _check_no_loss(self, server: locations.Chunkserver, path: str) -> None:
        """Refuse to remove a failed disk that may hold the last replica of a chunk, which would
        then count as lost."""
        disks = (await self._connections.call(server.server, GetDisks(), LIST_TIMEOUT_MS)).disks
        failed = {one.id for one in disks if one.state == FAILED and one.id}
        if not failed or any(one.path == path and one.id not in failed for one in disks):
            return
        await self._leader.chunks.wait_settled()
        if any(one.is_report_incomplete for one in self._servers.up()) or not failed <= {
            d.id for d in server.disks if d.state == FAILED
        }:
            raise TideError(Code.BUSY, "a chunkserver is reporting its replicas", delay_ms=200)
        if files := await files_only_on(self._leader.state, self._servers, [NO_SERVER]):
            shown = inode_list(files)
            raise TideError(
                Code.WOULD_BLOCK,
                f"{path} may have the last replica of {len(files):,} files (inode {shown})",
            )
