"""Live members that start on the data of an older cluster version, and upgrade it step by step."""

import math

from tidefs.fs.errors import TideError
from tidefs.metaserver.raft.contract import HardState, Record
from tidefs.metaserver.replication import start
from tidefs.metaserver.replication.driver import Driver
from tidefs.metaserver.state.entries import Migrate, Upgrade
from tidefs.metaserver.storage.hard_state import HardStateFile
from tidefs.metaserver.storage.log import Log

from ..group_live import LiveGroup
from ..live import CLUSTER, until


class OldGroup(LiveGroup):
    """``drivers`` has the latest driver of each member. A leader logs no step of the upgrade while
    ``records_max`` records are converted."""

    def __init__(self, directory, nursery, count, monkeypatch, **options):
        super().__init__(directory, nursery, count, **options)
        self.drivers = {}
        self.records_max = math.inf
        start_driver, perform = start.start_driver, Driver.perform

        async def start_known_driver(config, *arguments):
            self.drivers[config.server] = await start_driver(config, *arguments)
            return self.drivers[config.server]

        async def perform_if_allowed(driver, request):
            if isinstance(request, Upgrade | Migrate):
                await until(lambda: driver.state.totals.migrated < self.records_max)
            return await perform(driver, request)

        monkeypatch.setattr(start, "start_driver", start_known_driver)
        monkeypatch.setattr(Driver, "perform", perform_if_allowed)

    async def store(self, entries):
        """Format each member, with these entries of term 1 as its log."""
        for member in self.members.values():
            await member.format()
            log = await Log.open(member.disk, CLUSTER, segment_bytes=member.config.log_segment)
            await log.append([Record(1, entry.index, entry.packed()) for entry in entries])
            log.close()
            hard_state = await HardStateFile.open(member.disk)
            await hard_state.store(HardState(1, 1))
            hard_state.close()

    async def start(self, *servers):
        """Start these members, or all that are stopped."""
        for server in servers or self.members:
            if not self.members[server].running:
                await self.members[server].start()

    def state_of(self, member):
        return self.drivers[member.server].state

    async def leader_at(self, records):
        """Allow the conversion of so many records, and return the leader that has reached them."""
        self.records_max = records

        def has_reached(member):
            driver = self.drivers[member.server]
            return driver.lease_holds() and driver.state.totals.migrated >= records

        return await until(lambda: next(filter(has_reached, self.up()), None))

    async def finish(self):
        """Allow all steps, and return the leader once it serves clients."""
        self.records_max = math.inf
        return await self.leader()


async def refusal(member, request):
    """The error with which a member answers a request."""
    try:
        reply = await member.ask(request)
    except TideError as error:
        return error
    raise AssertionError(f"{request} was answered: {reply}")
