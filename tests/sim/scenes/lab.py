"""A cluster with users, a project directory, and a machine of each kind."""

import os

import trio
from msgspec.structs import replace
from tidefs.client.modlog import write_back
from tidefs.client.vfs.interface import Caller
from tidefs.fs import acl
from tidefs.fs.acl import AclEntry, Tag
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.access import Access, AddAccess, SetLimits
from tidefs.fs.messages.meta import MakeDirectory, SetAttributes, SetXattr
from tidefs.fs.messages.own_access import ANY_BUT_ROOT
from tidefs.fs.messages.people import AddPerson, NewId, SetGroups

from ..harness.stage import Stage, play
from ..harness.user import CALLER, User, settled
from .scene_steps import administer

LAB, COLLEAGUE = 3_000, 2_000
ROOT_CALLER = Caller(0, 0, pid=1, umask=0)
PROJECT, HOME = (b"project",), (b"home",)
KINDS = {
    "personal": {"uid": CALLER.uid, "gid": CALLER.gid},
    "shared": {"uid": ANY_BUT_ROOT},
    "trusted": {},
}
FOR_THE_LAB = acl.encode(
    (
        AclEntry(Tag.USER_OBJ, 7),
        AclEntry(Tag.GROUP_OBJ, 7),
        AclEntry(Tag.GROUP, 7, LAB),
        AclEntry(Tag.MASK, 7),
        AclEntry(Tag.OTHER, 0),
    )
)


class Lab:
    """The user ann, who has the ids of ``CALLER`` and owns ``HOME``. Her group lab may use
    ``PROJECT``, which is root's, set-group-id, and has ACLs."""

    def __init__(self, stage: Stage) -> None:
        self.stage = stage

    async def call(self, request):
        return await administer(self.stage, request)

    async def prepare(self) -> None:
        ann = NewId("ann", CALLER.uid)
        await self.call(AddPerson(ann, CALLER.gid, [NewId("lab", LAB)]))
        await self.call(MakeDirectory(ROOT, HOME[0], 0o755, CALLER.uid, CALLER.gid))
        made = await self.call(MakeDirectory(ROOT, PROJECT[0], 0o770, 0, LAB))
        self.project = made.attributes.inode
        await self.call(SetAttributes(self.project, mode=0o2770))
        for name in acl.NAMES:
            await self.call(SetXattr(self.project, name, FOR_THE_LAB, 0))

    async def mount(self, host: str, kind: str = "", mode: str = "strict", **limits) -> User:
        """Without a ``kind``, the machine is the owner's."""
        if kind:
            accesses = self.stage.cluster.accesses
            access = Access(1 + len(accesses), host, **KINDS[kind] | limits)
            await self.call(AddAccess(access))
            accesses[host] = access
        return User((await self.stage.mount(host, mode)).vfs, (), only_reads=True)

    async def set_limits(self, host: str, **limits) -> None:
        await self.call(SetLimits(replace(self.stage.cluster.accesses[host], **limits)))

    async def set_groups(self, *names: str, user: str = "ann") -> None:
        await self.call(SetGroups(user, [*map(NewId, names)]))


async def owned_by(user: User, path, caller: Caller, mode: int, data: bytes = b"") -> None:
    """Create a file, and send it."""
    file = await user.create(path, mode, caller)
    await file.write(0, data)
    await file.fsync()
    await file.close()


async def warm_up(user: User, directory) -> None:
    """Change a directory until the mount has its write lease, and a log."""
    await user.entries(directory)
    for _ in range(4):
        await (await user.create((*directory, b"scratch"), 0o600, exclusive=False)).close()
        await user.unlink((*directory, b"scratch"))
        await trio.sleep(0.3)
    await user.sync_directory(directory)


async def read(user: User, path) -> bytes:
    """One open(2) and one read(2)."""
    file = await user.open(path, os.O_RDONLY)
    try:
        return await file.read(0, 1 << 20)
    finally:
        await settled(user.vfs.release(file.handle))


def in_the_lab(scene, monkeypatch, *, is_empty: bool = False, **options) -> None:
    """``is_empty``: the cluster has no users and no files."""
    monkeypatch.setattr(write_back, "WRITE_BACK_FREE_MIN_BYTES", 0)  # these disks are small

    async def staged(stage: Stage) -> None:
        lab = Lab(stage)
        if not is_empty:
            await lab.prepare()
        await scene(lab)

    play(staged, limited_access=True, **options)
