"""Three running leaders, and the move of a volume between two of them."""

import os

import pytest
from tidefs.fs.attributes import referral_epoch
from tidefs.fs.messages import meta, referrals, volumes
from tidefs.fs.messages.referrals import Contact, Location, Phase
from tidefs.metaserver.service.moves import participant

from .live import Metaserver, eventually


class Site:
    """A cluster, and an administrator's session."""

    async def start(self, directory, nursery):
        directory.mkdir()
        self.server = await Metaserver(directory, nursery, cluster=directory.name).start()
        self.contact = Contact(directory.name, [self.server.address], False)
        self.client = await self.server.client()
        self.call, self.change = self.client.call, self.client.change
        return self

    async def restart(self):
        await self.server.start()
        await self.client.resume()

    async def volume(self, name, parent=1):
        request = volumes.CreateVolume(name, parent, name.encode(), 0o750, 7, 8, volumes.Settings())
        return Location(self.contact, "v", (await self.change(request)).root)

    async def states(self):
        found = (await self.call(volumes.ListVolumes())).volumes[1:]
        return {one.name: one.state for one in found if not one.removed}

    async def reach(self, states):
        async def has_states():
            return await self.states() == states

        await eventually(has_states)

    async def at_path(self):
        return (await self.call(meta.Lookup(1, b"v"))).attributes

    async def location(self):
        found = await self.at_path()
        if referral_epoch(found):
            return (await self.call(referrals.GetReferral(found.inode))).location
        return Location(self.contact, "v", found.inode)


class Moving:
    """One move of the volume at /v."""

    def __init__(self, home, source, target):
        self.home, self.source, self.target = home, source, target
        self.id = os.urandom(16)
        self.coordinator = referrals.Coordinator(self.id, home.contact, b"")

    async def begin(self, copy=None):
        self.old, self.new = await self.home.location(), copy or await self.target.volume("copy", 0)
        root = (await self.home.at_path()).inode
        await self.home.change(referrals.BeginMove(self.id, root, self.old, self.new))
        return self

    async def freeze(self, force=False, counts_all_uses=True):
        request = referrals.FreezeVolume(self.old.root, self.coordinator, force, counts_all_uses)
        return [(one.use, one.inode) for one in (await self.source.call(request)).blockers]

    async def prepare(self):
        await self.target.call(referrals.PrepareVolume(self.new.root, self.coordinator, "v"))

    async def phase(self):
        moves = (await self.home.call(referrals.ListMoves())).moves
        return next(one.progress.phase for one in moves if one.id == self.id)

    async def reach(self, phase):
        async def has_phase():
            return await self.phase() is phase

        await eventually(has_phase)

    async def finish(self):
        assert not await self.freeze()
        await self.prepare()
        await self.reach(Phase.DONE)


@pytest.fixture
async def sites(tmp_path, nursery, monkeypatch):
    monkeypatch.setattr(participant, "MOVE_LINGER_MS", 0)
    monkeypatch.setattr(participant, "MOVE_DRAIN_MS", 0)
    return [await Site().start(tmp_path / name, nursery) for name in ("home", "one", "two")]


@pytest.fixture
async def move(sites):
    """An open move between the two member clusters."""
    home, one, _ = sites
    location = await one.volume("v")
    await home.change(referrals.LinkVolume("v", 1, b"v", 0o750, 7, 8, location))
    moving = await Moving(*sites).begin()
    moving.file = await one.client.create("file", parent=location.root)
    return moving
