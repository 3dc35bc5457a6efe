"""A group in this process whose member N runs on the machine "mN", and whose leader acts soon."""

from tidefs.deploy.local_cluster.tcp_ports import free_ports
from tidefs.fs.limits import MEMBERS_MAX
from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.messages.steering import ListPendingWork
from tidefs.fs.process.config import Duration

from .group_live import LiveGroup
from .live import eventually


class SteeredGroup(LiveGroup):
    def __init__(self, directory, nursery, count, host_of="m{}".format, **options):
        options = {"promote_after": Duration(50), **options}
        self._host_of = host_of
        self._ports = free_ports(MEMBERS_MAX)
        super().__init__(directory, nursery, count, **options)

    def _place_of(self, server):
        """Members of different machines do not use each other's Unix sockets."""
        address = f"tcp:127.0.0.1:{self._ports[server - 1]}"
        return ServerAddress(server, self._host_of(server), [address])

    async def with_spares(self, *servers):
        """Start the founders and these spares, and wait until the leader has used them."""
        await self.start()
        for server in servers:
            await self.spare(server)
        await self.settled()
        return self

    async def members_now(self):
        """The voters and the spares."""
        group = (await (await self.leader()).status()).configuration
        return sorted(group.voters), sorted(group.learners)

    async def becomes(self, voters, spares):
        async def is_so():
            return await self.members_now() == (voters, spares)

        await eventually(is_so)

    async def settled(self):
        """Wait until the leader hears just the running members, and has nothing left to do. Return
        the voters and the spares."""

        async def is_idle():
            pending = await self.ask_leader(ListPendingWork())
            group = (await (await self.leader()).status()).configuration
            running = sorted(member.server for member in self.up())
            return pending.members_up == running and not (pending.works or group.voters_before)

        await eventually(is_idle)
        return await self.members_now()
