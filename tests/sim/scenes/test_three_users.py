"""What three users can list and read equals the model in tests/three_users, while servers die and
the network fails. The commands that restore need a real mount: see tests/mount."""

import os
import random

import pytest
import trio
from tidefs.client.modlog import write_back
from tidefs.client.vfs.interface import Caller, NewAttributes
from tidefs.fs import acl, permissions
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.snapshots import CreateSnapshot, RemoveSnapshot, SetTrash
from tidefs.fs.messages.trash import Actor
from tidefs.fs.messages.volumes import CreateVolume, ListVolumes, Settings
from tidefs.metaserver.state.check.invariants import check
from tidefs.tests import tiers
from tidefs.tests.three_users.comparison import MismatchError
from tidefs.tests.three_users.model import TEAM, Permissions
from tidefs.tests.three_users.mutations import MUTATIONS
from tidefs.tests.three_users.system import QUOTA_BYTES, Status, decode_acl
from tidefs.tests.three_users.workload import Workload

from ..harness.checkers.final_checks import check_servers
from ..harness.stage import Stage, play
from ..harness.user import User, settled

ROUNDS, STEPS = 3, 40
SEARCHED_SEEDS = 12
HOSTS = ("c0", "c1")
HOUR_S = 3_600
FAULT_MAX_S = 2.0
"""Even with an election, this is shorter than the session lease, so no call may fail."""


def raw(path):
    return tuple(name.encode() for name in path)


class Kernel:
    """One mount, and what was read from it since the last change. The vfs answers all users
    alike."""

    def __init__(self, user: User) -> None:
        self.user = user
        self.vfs = user.vfs
        self.inodes = {}
        self.contents = {}

    async def inode(self, path):
        """The attributes and the packed ACL of a path."""
        if path not in self.inodes:
            if path:
                parent, _ = await self.inode(path[:-1])
                known = await settled(self.vfs.lookup(parent.inode, path[-1].encode()))
            else:
                known = await settled(self.vfs.getattr(ROOT, None))
            self.inodes[path] = known.attributes, await self._acl(known.attributes.inode)
        return self.inodes[path]

    async def _acl(self, inode):
        try:
            return await settled(self.vfs.getxattr(inode, acl.ACCESS))
        except TideError as error:
            if error.code is not Code.NO_ATTRIBUTE:
                raise
            return None

    async def content(self, path, read):
        if path not in self.contents:
            self.contents[path] = await read(raw(path))
        return self.contents[path]


class SimulatedProcess:
    """Checks the permissions of reads as the kernel does. The workload makes only changes that are
    allowed."""

    def __init__(self, kernel, user):
        self._kernel = kernel
        self._mount = kernel.user
        self._user = permissions.User(user.uid, user.groups)
        self._caller = Caller(user.uid, user.gid, pid=7, umask=0)

    async def _check_readable(self, path):
        for depth in range(len(path) + 1):
            attributes, packed = await self._kernel.inode(path[:depth])
            wanted = permissions.READ if depth == len(path) else permissions.SEARCH
            if not permissions.permits(
                self._user, wanted, attributes, packed and acl.decode(packed)
            ):
                raise PermissionError(path)

    async def status(self, path):
        try:
            found, packed = await self._kernel.inode(path)
        except TideError as error:
            if error.code is not Code.NO_ENTRY:
                raise
            return None
        named = packed and decode_acl(packed)
        return Status(
            Permissions(found.uid, found.gid, found.mode, named), found.inode, found.links
        )

    async def list(self, path):
        await self._check_readable(path)
        entries = await self._kernel.content(path, self._mount.entries)
        return [one.name.decode() for one in entries if one.name not in (b".", b"..")]

    async def read(self, path):
        await self._check_readable(path)
        return (await self._kernel.content(path, self._mount.read_all))[1]

    async def get_xattr(self, path, name):
        attributes, _ = await self._kernel.inode(path)
        return await settled(self._kernel.vfs.getxattr(attributes.inode, name))

    async def create(self, path, mode, data):
        file = await self._mount.create(raw(path), mode, self._caller)
        await file.write(0, data)
        await file.close()

    async def write(self, path, offset, data):
        file = await self._mount.open(raw(path), os.O_WRONLY)
        await file.write(offset, data)
        await file.close()

    async def truncate(self, path, size):
        await self._mount.change(raw(path), NewAttributes(size=size))

    async def mkdir(self, path, mode):
        parent = (await self._mount.look(raw(path[:-1]))).inode
        await settled(self._kernel.vfs.mkdir(parent, path[-1].encode(), mode, self._caller))

    async def link(self, path, new_path):
        await self._mount.link(raw(path), raw(new_path))

    async def rename(self, path, new_path):
        names = *await self._entry(path), *await self._entry(new_path)
        await settled(self._kernel.vfs.rename(*names, 0, self._caller.uid))

    async def unlink(self, path):
        await settled(self._kernel.vfs.unlink(*await self._entry(path), Actor(0, self._caller.uid)))

    async def _entry(self, path):
        return (await self._mount.look(raw(path[:-1]))).inode, path[-1].encode()

    async def rmdir(self, path):
        await self._mount.rmdir(raw(path))

    async def chmod(self, path, mode):
        await self._mount.change(raw(path), NewAttributes(mode=mode))

    async def chown(self, path, owner):
        await self._mount.change(raw(path), NewAttributes(uid=owner.uid, gid=owner.gid))

    async def set_xattr(self, path, name, value):
        await self._mount.set_xattr(raw(path), name, value, 0)


class SimulatedSystem:
    is_real = False

    def __init__(self, mounts):
        self._kernels = [Kernel(User(one.vfs, (), only_reads=True)) for one in mounts]

    def process(self, mount, user):
        return SimulatedProcess(self._kernels[mount], user)

    async def sync(self):
        """The workload calls this between a change and a read."""
        for kernel in self._kernels:
            await kernel.user.sync_directory(())
            kernel.inodes.clear()
            kernel.contents.clear()

    async def call(self, mount, request):
        return await self._kernels[mount].vfs.core.meta.call(request)

    async def create_snapshot(self, mount, path, name):
        user = self._kernels[mount].user
        await user.sync_directory(raw(path))  # the servers may not have the directory yet
        directory = (await user.look(raw(path))).inode
        await self.call(mount, CreateSnapshot(directory, name.encode(), nonce=name.encode()))

    async def remove_snapshot(self, mount, path, name):
        directory = (await self._kernels[mount].user.look(raw(path))).inode
        await self.call(mount, RemoveSnapshot(directory, name.encode()))


class Faults:
    """One fault at a time, which begins in the middle of the following operations."""

    def __init__(self, stage: Stage, seed: int) -> None:
        self._stage = stage
        self._random = random.Random(f"{seed} faults")
        self._lock = trio.Lock()

    def perhaps(self) -> None:
        if not self._lock.locked() and self._random.random() < 0.25:
            self._stage.nursery.start_soon(self._one)

    async def healed(self) -> None:
        async with self._lock:
            pass

    async def _one(self) -> None:
        faults = (self._kill_leader, self._restart, self._partition, self._lose_replies)
        async with self._lock:
            await trio.sleep(self._random.uniform(0, 0.01))
            await self._random.choice((*faults, self._lose_replies, self._pass_hour))()

    async def _last(self) -> None:
        await trio.sleep(self._random.uniform(0.05, FAULT_MAX_S))

    async def _kill_leader(self) -> None:
        leader = self._stage.leader()
        leader.stop(machine=self._random.random() < 0.5)
        await self._last()
        leader.start()

    async def _restart(self) -> None:
        self._stage.restart(self._random.choice(self._stage.cluster.servers()))

    async def _partition(self) -> None:
        cluster, leader = self._stage.cluster, self._stage.leader().host
        others = [one.host for one in cluster.metaservers if one.host != leader]
        links = [link for other in others for link in ((leader, other), (other, leader))]
        for link in links:
            cluster.network.block(*link, hold=True)
        await self._last()
        for link in links:
            cluster.network.open(*link)

    async def _lose_replies(self) -> None:
        network, leader = self._stage.cluster.network, self._stage.leader().host
        for host in HOSTS:
            network.block(leader, host, hold=False)
        await trio.sleep(self._random.uniform(0.01, 0.3))
        for host in HOSTS:
            network.open(leader, host)
            self._stage.break_connections(host, leader)

    async def _pass_hour(self) -> None:
        for server in self._stage.cluster.servers():
            server.clock.wall_offset_s += HOUR_S


def run(seed, monkeypatch):
    monkeypatch.setattr(write_back, "WRITE_BACK_FREE_MIN_BYTES", 0)  # these disks are small

    async def scene(stage: Stage) -> None:
        system = SimulatedSystem([await stage.mount(host) for host in HOSTS])
        workload, faults = Workload(system, seed), Faults(stage, seed)

        def state():
            return stage.cluster.watch.drivers[stage.leader().host].state

        async def work(steps):
            for _ in range(steps):
                faults.perhaps()
                await workload.step()

        quota = Settings(bytes_max=QUOTA_BYTES)
        await system.call(0, CreateVolume(TEAM[0], ROOT, TEAM[0].encode(), 0o755, 0, 0, quota))
        for volume in (await system.call(0, ListVolumes())).volumes:
            await system.call(0, SetTrash(volume.root, 1_000 * HOUR_S))
        await workload.prepare()
        await workload.begin_trash()
        for _ in range(ROUNDS):
            await work(STEPS)
            faults.perhaps()
            await workload.check()
        await faults.healed()
        await check_servers(stage.cluster, [])
        assert check(state()) == []

    servers = {"members": 3, "chunkservers": 2, "replicas": 2}
    play(scene, **servers, checkpoint_entries=100, kept_state=seed % 2 == 1)


@pytest.mark.full
@pytest.mark.parametrize("seed", tiers.seeds(12, quick=1))
def test_each_user_sees_what_the_model_has(seed, monkeypatch):
    run(seed, monkeypatch)


@pytest.mark.parametrize(
    "mutate", [MUTATIONS[0], *map(tiers.full, MUTATIONS[1:])], ids=lambda one: one.__name__
)
def test_a_broken_metaserver_is_caught(mutate, monkeypatch):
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
