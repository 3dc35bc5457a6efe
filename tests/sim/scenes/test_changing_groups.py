"""The model of three users, each of whom also has a personal machine, while their groups change.

Those machines show what the model allows. After a change, the servers refuse the rest even to a
client that knows the inode numbers, and has the files open.
"""

import os
import random
from collections import Counter
from contextlib import suppress

import pytest
import trio
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.meta import GetContent, GetLayout, ReadDirectory
from tidefs.fs.messages.people import AddPerson, NewId, SetGroups
from tidefs.fs.messages.snapshots import SetTrash
from tidefs.fs.messages.volumes import CreateVolume, ListVolumes, Settings
from tidefs.tests import tiers
from tidefs.tests.three_users.comparison import (
    MismatchError,
    check_access,
    check_attributes,
    expect,
    text,
)
from tidefs.tests.three_users.model import READ, SEARCH, TEAM, USERS, Member
from tidefs.tests.three_users.model import ROOT as SUPERUSER
from tidefs.tests.three_users.mutations import RECALL_MUTATIONS
from tidefs.tests.three_users.workload import Workload

from .lab import in_the_lab
from .three_users_system import HOSTS, HOUR_S, Kernel, SimulatedProcess, SimulatedSystem, raw

ROUNDS, STEPS, CHANGES = 2, 50, 3
SEARCHED_SEEDS = 12
GROUPS = sorted({user.gid for user in USERS})
APPLIES_WITHIN_S = 2


def servers_allow(chain, user, *, is_directory):
    """The servers let an owner do anything, and whoever may execute a file read it."""

    def has(one, *sufficient):
        return one.uid == user.uid or any(one.allow(user, wanted) for wanted in sufficient)

    last = (READ,) if is_directory else (READ, SEARCH)
    return all(has(one, SEARCH) for one in chain[:-1]) and has(chain[-1], *last)


class Laptop:
    """A personal machine. ``member``: its user according to the model."""

    def __init__(self, lab, uid):
        self._lab = lab
        self._name = f"user{uid}"
        self._open = []
        self.member = Member(uid, uid, (uid,))

    async def enrol(self):
        uid = self.member.uid
        await self._lab.call(AddPerson(NewId(self._name, uid), uid, []))
        self._mount = await self._lab.mount(self._name, "personal", uid=uid, gid=uid)
        self._meta = self._mount.vfs.core.meta
        return self

    async def set_groups(self, gids):
        await self._lab.call(SetGroups(self._name, [NewId(f"group{gid}", gid) for gid in gids]))
        self.member = self.member._replace(groups=(self.member.gid, *gids))
        await trio.sleep(APPLIES_WITHIN_S)

    async def check_mount(self, probes):
        """The kernel decides with the groups that the mount knows. Leaves the files open."""
        await self.close_files()
        known = self.member._replace(groups=self._meta.access.now.groups)
        process = SimulatedProcess(Kernel(self._mount), known)
        for probe in probes:
            try:
                is_allowed = await check_access(process, self.member, probe)
            except TideError as error:
                raise MismatchError(f"{text(probe.path)} for {known}: {error}") from error
            if is_allowed and probe.area == "tree" and isinstance(probe.content, bytes):
                file = await self._mount.open(raw(probe.path), os.O_RDONLY)
                self._open.append(file)

    async def close_files(self):
        while self._open:
            with suppress(TideError):
                await self._open.pop().close()

    async def check_servers(self, model) -> Counter:
        """Return how many inodes were given and refused. A file may have several paths."""
        allowed = Counter()
        for path, node in model.root.walk():
            chain = model.chain(path)
            allowed[node] += servers_allow(chain, self.member, is_directory=node.is_directory)
        for node, paths in allowed.items():
            what = f"the servers give inode {node.inode} to {self.member}"
            expect(await self._is_given(node), bool(paths), what)
        return Counter(map(bool, allowed.values()))

    async def _is_given(self, node):
        inode = node.inode
        request = ReadDirectory(inode, 0, 9) if node.is_directory else GetContent(inode, 0)
        try:
            reply, data = await self._meta.exchange(request)
        except TideError as error:
            if error.code not in (Code.ACCESS_DENIED, Code.STALE_HANDLE):
                raise
            return False
        is_write_only = not node.is_directory and not (reply.inline and data == node.data)
        return not is_write_only or await self._has_layout(inode)

    async def _has_layout(self, inode):
        try:
            await self._meta.call(GetLayout(inode, 0, 1, False))
        except TideError:
            return False
        return True


def run(seed, monkeypatch):
    numbers, outcomes = random.Random(f"{seed} groups"), Counter()

    async def scene(lab):
        system = SimulatedSystem([await lab.stage.mount(host) for host in HOSTS])
        workload = Workload(system, seed)
        await system.call(0, CreateVolume(TEAM[0], ROOT, TEAM[0].encode(), 0o755, 0, 0, Settings()))
        for volume in (await system.call(0, ListVolumes())).volumes:
            await system.call(0, SetTrash(volume.root, 1_000 * HOUR_S))
        await workload.prepare()
        await workload.begin_trash()
        laptops = [await Laptop(lab, user.uid).enrol() for user in USERS]
        for _ in range(ROUNDS):
            for _ in range(STEPS):
                await workload.step()
            probes = await workload.probes()
            await check_attributes(system.process(0, SUPERUSER), workload.model)
            for laptop in laptops:
                for _ in range(CHANGES):
                    await laptop.check_mount(probes)
                    others = {(), *zip(GROUPS), tuple(GROUPS)} - {laptop.member.groups[1:]}
                    await laptop.set_groups(numbers.choice(sorted(others)))
                    outcomes.update(await laptop.check_servers(workload.model))
                await laptop.close_files()

    in_the_lab(scene, monkeypatch, is_empty=True)
    assert len(outcomes) == 2, "the servers have both given and refused something"


@pytest.mark.full
@pytest.mark.parametrize("seed", tiers.seeds(6, quick=1))
def test_each_machine_follows_the_groups_of_its_user(seed, monkeypatch):
    run(seed, monkeypatch)


@pytest.mark.parametrize(
    "mutate",
    [RECALL_MUTATIONS[0], *map(tiers.full, RECALL_MUTATIONS[1:])],
    ids=lambda one: one.__name__,
)
def test_a_broken_recall_is_caught(mutate, monkeypatch):
    for seed in range(SEARCHED_SEEDS):
        with monkeypatch.context() as patch:
            mutate(patch.setattr)
            try:
                run(seed, patch)
            except ExceptionGroup as group:
                _, others = group.split(MismatchError)
                if others:
                    raise
                break
    else:
        pytest.fail(f"{SEARCHED_SEEDS} seeds did not detect the mutation")
    run(seed, monkeypatch)  # the control run
