"""Machines with limited access buffer what the servers will allow, and nothing else."""

import os
from collections import Counter
from contextlib import nullcontext

import pytest
import trio
from tidefs.client.vfs.interface import Caller, NewAttributes
from tidefs.client.wholefile.cache_dir import QUARANTINE
from tidefs.fs import acl
from tidefs.fs.acl import AclEntry, Tag
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import KIB
from tidefs.fs.messages.meta import RemoveXattr, SetAttributes
from tidefs.fs.messages.quotas import OwnerKind, SetQuota
from tidefs.fs.messages.volumes import CreateVolume, Settings
from tidefs.tests import tiers

from ..harness.user import CALLER, settled
from .lab import COLLEAGUE, HOME, LAB, PROJECT, ROOT_CALLER, in_the_lab, owned_by, warm_up
from .outage_scenes import error_of, outage, save, stay_alone, tree_of, write
from .polling import until
from .replay_scenes import stores

__all__ = ["stores"]

SMALL, LARGE = b"small" * 20, b"large" * 8 * KIB
DIRECTORIES, FILES = 5, 30


async def unpack(user, top):
    """The calls of tar(1)."""
    await user.mkdir(top, 0o700)
    for directory in [(*top, b"d%d" % number) for number in range(DIRECTORIES)]:
        await user.mkdir(directory, 0o700)
        for number in range(FILES):
            path = (*directory, b"f%d" % number)
            await save(user, path, SMALL if number % 10 else LARGE, 0o600)
            await user.change(path, NewAttributes(mtime_ns=10**18))
            await user.change(path, NewAttributes(uid=CALLER.uid, gid=LAB))
            await user.change(path, NewAttributes(mode=0o664))
        await user.symlink((*directory, b"link"), b"f0")
        await user.change(directory, NewAttributes(mode=0o2775, mtime_ns=10**18))
    await user.sync_directory(top)


async def status(user, top):
    """The calls of `git status`: it examines each file, and replaces its index under a lock."""
    for directory in await user.entries(top):
        if directory.attributes.kind is Kind.DIRECTORY:
            for entry in await user.entries((*top, directory.name)):
                await user.look((*top, directory.name, entry.name))
    await save(user, (*top, b"index.lock"), SMALL)
    await user.rename((*top, b"index.lock"), (*top, b"index"), 0)


async def requests_of(user, work) -> Counter:
    counts = user.vfs.core.meta.counters.round_trips
    before = counts.copy()
    await work
    await user.vfs.core.write_back.flush()
    return Counter({name: n for name, n in (counts - before).items() if name != "KeepAlive"})


@pytest.mark.parametrize("has_quota", [False, True], ids=["no quota", "quota"])
def test_limits_cost_few_requests(has_quota, monkeypatch):
    found = {}

    async def scene(lab):
        if has_quota:
            await lab.call(SetQuota(ROOT, OwnerKind.USER, CALLER.uid, 1 << 30, None))
        user, tree = await lab.mount("c0", kind), (*PROJECT, b"tree")
        unpacking = await requests_of(user, unpack(user, tree))
        for _ in range(2):
            await status(user, tree)
        await user.sync_directory(tree)
        found[kind] = unpacking, await requests_of(user, status(user, tree))
        office = await lab.mount("office")
        assert len(await office.entries((*tree, b"d0"))) == FILES + 1
        assert (await office.read_all((*tree, b"d1", b"f10")))[1] == LARGE

    for kind in ("trusted", "personal", "shared"):  # noqa: B007 - the scene reads it
        in_the_lab(scene, monkeypatch)
    assert found["trusted"][0].total() < DIRECTORIES * FILES, "the changes are buffered"
    for kind in ("personal", "shared"):
        for limited, trusted in zip(found[kind], found["trusted"], strict=True):
            assert limited.total() <= 1.1 * trusted.total(), (kind, limited, trusted)


# --- forbidden changes

CLOSED, STICKY, DENYING = (b"closed",), (b"sticky",), (b"denying",)
OWN, THEIRS = (*STICKY, b"own"), (*STICKY, b"theirs")
ALL_BUT_ANN = acl.encode(
    (
        AclEntry(Tag.USER_OBJ, 7),
        AclEntry(Tag.USER, 5, CALLER.uid),
        AclEntry(Tag.GROUP_OBJ, 7),
        AclEntry(Tag.MASK, 7),
        AclEntry(Tag.OTHER, 7),
    )
)
TO_ALL = {
    "create in root's directory": lambda user: user.create((*CLOSED, b"new"), 0o644),
    "mkdir there": lambda user: user.mkdir((*CLOSED, b"new"), 0o755),
    "move there": lambda user: user.rename(OWN, (*CLOSED, b"new"), 0),
    "link there": lambda user: user.link(OWN, (*CLOSED, b"new")),
    "create as root": lambda user: user.create((*STICKY, b"new"), 0o644, ROOT_CALLER),
    "create a device": lambda user: user.mknod((*STICKY, b"new"), Kind.BLOCK_DEVICE, 0o666),
    "remove root's file": lambda user: user.unlink(THEIRS),
    "replace it": lambda user: user.rename(OWN, THEIRS, 0),
    "link it": lambda user: user.link(THEIRS, (*STICKY, b"new")),
    "chmod it": lambda user: user.change(THEIRS, NewAttributes(mode=0o666)),
    "truncate it": lambda user: user.change(THEIRS, NewAttributes(size=0)),
    "give a file to root": lambda user: user.change(OWN, NewAttributes(uid=0)),
    "give it to root's group": lambda user: user.change(OWN, NewAttributes(gid=0)),
}
TO_ANN = {
    "create against an ACL": lambda user: user.create((*DENYING, b"new"), 0o644),
    "create as another": lambda user: user.create(
        (*STICKY, b"new"), 0o644, Caller(COLLEAGUE, LAB, 1, 0)
    ),
    "give a file away": lambda user: user.change(OWN, NewAttributes(uid=COLLEAGUE)),
}


async def lease_all(user, *paths):
    for path in paths:
        found = await user.look(path)
        if found.kind is Kind.DIRECTORY:
            await user.entries(path)
        await user.vfs.core.leases.request_write_lease(found.inode)
        assert user.vfs.core.metadata.attributes.predictable(found.inode)


@pytest.mark.parametrize("kind", ["personal", "shared"])
def test_a_forbidden_change_fails_at_its_call(kind, stores, monkeypatch):
    async def scene(lab):
        office = await lab.mount("office")
        for path, mode in ((CLOSED, 0o755), (STICKY, 0o1777), (DENYING, 0o777)):
            await office.mkdir(path, mode)
            await office.change(path, NewAttributes(uid=0, gid=0))
        await office.set_xattr(DENYING, acl.ACCESS, ALL_BUT_ANN, 0)
        await owned_by(office, THEIRS, ROOT_CALLER, 0o644, SMALL)
        await owned_by(office, OWN, CALLER, 0o644, SMALL)
        before = await tree_of(office)
        user = stay_alone(await lab.mount("c0", kind))
        await warm_up(user, STICKY)
        for name, change in (TO_ALL | TO_ANN if kind == "personal" else TO_ALL).items():
            await user.read_all(THEIRS)
            await lease_all(user, (), CLOSED, STICKY, DENYING, OWN, THEIRS)
            await user.change(OWN, NewAttributes(mtime_ns=1))
            assert user.vfs.core.write_back.is_any, "an allowed change is buffered"
            assert await error_of(change(user)) in (Code.ACCESS_DENIED, Code.NOT_PERMITTED), name
        await user.sync_directory(STICKY)
        assert await tree_of(office) == before
        assert not stores[1].changes

    in_the_lab(scene, monkeypatch)


def test_the_file_of_a_colleague_is_written_through(stores, monkeypatch):
    """Two merged calls of touch(1) would state a time, which only the owner may do."""

    async def scene(lab):
        office, path = await lab.mount("office"), (*PROJECT, b"notes")
        await owned_by(office, path, Caller(COLLEAGUE, LAB, 1, 0), 0o660, LARGE)
        user = await lab.mount("c0", "personal")
        await warm_up(user, PROJECT)
        await user.get_xattr(path, acl.ACCESS)
        await lease_all(user, path)
        for _ in range(2):
            await user.change(path, NewAttributes(mtime_now=True))
        await write(user, path, SMALL, os.O_WRONLY | os.O_APPEND)
        await user.sync_directory(PROJECT)
        assert (await office.read_all(path))[1] == LARGE + SMALL
        assert not stores[1].changes

    in_the_lab(scene, monkeypatch)


# --- limits that change while changes are buffered

LOST = {(*PROJECT, b"small"): b"lost small" * 9, (*PROJECT, b"large"): b"lost large" * 4 * KIB}
KEPT = {(*HOME, b"small"): b"kept small" * 9, (*HOME, b"large"): b"kept large" * 4 * KIB}
EXISTING, APPENDED = (*PROJECT, b"existing"), b"appended" * 9


async def to_another_volume(lab):
    volume = await lab.call(CreateVolume("v", ROOT, b"v", 0o777, 0, 0, Settings()))
    await lab.set_limits("c0", volume=volume.root)


WITHDRAWALS = {  # the kind of machine, what happens to it, and what it may still do
    "group": ("personal", lambda lab: lab.set_groups(), KEPT),
    "read-only": ("personal", lambda lab: lab.set_limits("c0", read_only=True), {}),
    "other user": ("shared", lambda lab: lab.set_limits("c0", uid=COLLEAGUE, groups=[1]), {}),
    "other volume": ("shared", to_another_volume, {}),
    "no longer trusted": (
        "trusted",
        lambda lab: lab.set_limits("c0", uid=CALLER.uid, groups=[CALLER.gid]),
        KEPT,
    ),
    "trusted, then read-only": ("trusted", lambda lab: lab.set_limits("c0", read_only=True), {}),
    "nothing": ("personal", lambda lab: lab.set_groups("lab", "more"), KEPT | LOST),
    "nothing, trusted": (
        "personal",
        lambda lab: lab.set_limits("c0", uid=-1, gid=None),
        KEPT | LOST,
    ),
}


async def saved_by(store) -> bytes:
    """The contents of all salvaged files."""
    files = [store.disk.open(f"{QUARANTINE}/{name}") for name in store.files()]
    return b"".join([bytes(await file.read(0, file.size())) for file in files])


@pytest.mark.parametrize(
    "moment", ["buffered", *map(tiers.full, ("in flight", "applied", "expired"))]
)
@pytest.mark.parametrize("name", WITHDRAWALS)
def test_withdrawn_changes_are_saved_and_not_applied(name, moment, stores, monkeypatch):
    kind, withdraw, allowed = WITHDRAWALS[name]
    files = LOST | KEPT
    if moment in ("in flight", "applied"):  # so that the batch is the first request
        files = {path: data for path, data in files.items() if path[-1] == b"small"}

    async def scene(lab):
        user = stay_alone(await lab.mount("c0", kind))
        await owned_by(user, EXISTING, CALLER, 0o660, LARGE)
        for directory in (HOME, PROJECT):
            await warm_up(user, directory)
        await lease_all(user, HOME, PROJECT, EXISTING)
        for path, data in files.items():
            await save(user, path, data)
        if len(files) > 2:
            await write(user, EXISTING, APPENDED, offset=len(LARGE))
        assert user.vfs.core.changes.count >= 2 * len(files)
        link = ("m1", "c0") if moment == "applied" else ("c0", "m1")
        with lab.stage.kept_back(*link) if moment != "expired" else nullcontext():
            async with outage(lab.stage) if moment == "expired" else nullcontext():
                if moment in ("in flight", "applied"):
                    user.vfs.core.write_back.hurry()
                    await trio.sleep(0.1)
                await withdraw(lab)
        await user.vfs.core.write_back.flush()

        tree = await tree_of(await lab.mount("office"))
        existing = tree.pop(EXISTING)
        found = {path: data for path, data in tree.items() if data is not None}
        wanted = {path: data for path, data in files.items() if path in allowed}
        assert found == (files if moment == "applied" else wanted)
        saved = await saved_by(stores[0])
        assert [
            path for path, data in files.items() if path not in found and data not in saved
        ] == []
        if len(files) > 2:
            is_allowed = allowed.keys() >= LOST.keys()
            assert existing == LARGE + APPENDED * is_allowed
            assert is_allowed or APPENDED in saved
        if found == files and kind != "trusted":
            assert not stores[0].changes

    in_the_lab(scene, monkeypatch)


@pytest.mark.parametrize("moment", ["buffered", "in flight", "new leader"])
def test_a_refused_move_does_not_expose_its_file_to_later_changes(moment, stores, monkeypatch):
    """mv home/a project/inner/a; then a new version of home/a is saved."""
    inner, old, new = (*PROJECT, b"inner"), (*HOME, b"a"), (*HOME, b"new")

    async def scene(lab):
        user = stay_alone(await lab.mount("c0", "personal"))
        await user.mkdir(inner, 0o755)
        await owned_by(user, old, CALLER, 0o644, b"old")
        target = inner if moment == "new leader" else PROJECT
        for directory in (HOME, target):
            await warm_up(user, directory)
        await trio.sleep(2)  # until no sending is scheduled
        await lease_all(user, HOME, target, old)
        home, there = [(await user.look(path)).inode for path in (HOME, target)]
        if moment == "new leader":  # the write lease gives a path only until the failover
            await lab.call(SetAttributes(lab.project, mode=0o700))
        await settled(user.vfs.rename(home, b"a", there, b"a", 0))
        await save(user, new, b"new")
        await user.rename(new, old, 0)
        assert user.vfs.core.changes.count == 4
        with nullcontext() if moment == "buffered" else lab.stage.kept_back("c0", "m1"):
            if moment == "in flight":
                user.vfs.core.write_back.hurry()
                await trio.sleep(0.1)
            if moment == "new leader":
                lab.stage.restart(lab.stage.leader())
            else:
                await lab.set_groups()
        if moment == "buffered":  # the mount learns its groups before it sends the log
            await until(lambda: LAB not in user.vfs.core.meta.access.now.groups)
            assert user.vfs.core.changes.count == 4
        await user.vfs.core.write_back.flush()
        assert {*(await tree_of(await lab.mount("office"), HOME)).values()} == {b"old", b"new"}
        assert stores[0].changes

    in_the_lab(scene, monkeypatch)


@pytest.mark.full
@pytest.mark.parametrize("name", ["group", "read-only", "nothing"])
@pytest.mark.parametrize("mode", ["afs", "coda"])
def test_whole_files_are_buffered_and_saved_too(mode, name, stores, monkeypatch):
    _, withdraw, allowed = WITHDRAWALS[name]

    async def scene(lab):
        for xattr in acl.NAMES:  # mode coda buffers no creation below an ACL
            await lab.call(RemoveXattr(lab.project, xattr))
        user = stay_alone(await lab.mount("c0", "personal", mode))
        for directory in (HOME, PROJECT):
            await warm_up(user, directory)
        for path, data in (LOST | KEPT).items():
            await save(user, path, data)
        assert user.vfs.core.changes.count >= 2 * len(LOST | KEPT)
        await withdraw(lab)
        await user.vfs.core.write_back.flush()
        tree = await tree_of(await lab.mount("office"))
        assert {path: data for path, data in tree.items() if data is not None} == allowed
        saved = await saved_by(stores[0])
        assert {path for path, data in (LOST | KEPT).items() if data not in saved} == {*allowed}

    in_the_lab(scene, monkeypatch)
