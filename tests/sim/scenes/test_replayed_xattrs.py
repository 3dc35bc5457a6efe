"""Buffered extended attributes and ACLs after an outage: nothing gets more readers."""

import pytest
from tidefs.client.salvage.changes import NoSalvage, Outcome
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs import acl
from tidefs.fs.acl import AclEntry, Tag

from ..harness.stage import play
from .outage_scenes import buffering, outage, save, write

MINIMAL = (AclEntry(Tag.USER_OBJ, 6), AclEntry(Tag.GROUP_OBJ, 4), AclEntry(Tag.OTHER, 0))
NAMED = tuple(sorted((*MINIMAL, AclEntry(Tag.USER, 4, 7), AclEntry(Tag.MASK, 4))))
NEW = (b"new",)


@pytest.fixture
def reported(monkeypatch):
    """The changes that the mounts give to salvage."""
    found = []
    monkeypatch.setattr(NoSalvage, "add", lambda self, change: found.append(change))
    return found


async def label(user):
    await user.set_xattr(NEW, b"user.a", b"1", 0)
    await user.set_xattr(NEW, acl.ACCESS, acl.encode(NAMED), 0)


async def permissions(user, path=NEW):
    await user.sync_directory(())
    return (await user.look(path)).mode, await user.list_xattrs(path)


def test_an_outage_alone_loses_nothing(reported):
    async def scene(stage):
        user = await buffering(stage)
        async with outage(stage):
            await save(user, NEW, b"data", 0o600)
            await label(user)
        await user.sync_directory(())
        assert await permissions(await stage.mount("c1")) == (0o640, [acl.ACCESS, b"user.a"])
        assert not reported

    play(scene)


@pytest.mark.parametrize("meanwhile", ["write", "chmod"])
def test_an_acl_does_not_open_what_another_client_has_changed(reported, meanwhile):
    """The creation has reached the servers, but its reply has not reached the mount."""

    async def scene(stage):
        user, other = await buffering(stage), await stage.mount("c1")
        await save(user, NEW, b"data", 0o604)
        async with outage(stage, only_replies=True):
            stage.nursery.start_soon(user.vfs.core.write_back.flush)
            await stage.seen("c0>", "Reintegrate#")
            await label(user)
            await user.change(NEW, NewAttributes(mode=0o644))
            if meanwhile == "write":
                await write(other, NEW, b"secret")
            else:
                await other.change(NEW, NewAttributes(mode=0o600))
        assert await permissions(user) == await permissions(other) == (0o600, [])
        lost, restricted = reported[:2]
        assert (lost.outcome, lost.arguments) == (Outcome.LOST, "It sets 'user.a' to 0x31")
        assert restricted.outcome is Outcome.RESTRICTED

    play(scene)


@pytest.mark.parametrize("call", ["set", "remove", None])
def test_a_new_file_inherits_no_readers_from_a_later_default(reported, call):
    async def scene(stage):
        user, other = await buffering(stage), await stage.mount("c1")
        async with outage(stage):
            await save(user, NEW, b"data", 0o640)
            if call == "set":
                await user.set_xattr(NEW, acl.ACCESS, acl.encode(MINIMAL), 0)
            elif call == "remove":
                await user.remove_xattr(NEW, acl.ACCESS)
            await other.set_xattr((), acl.DEFAULT, acl.encode(NAMED), 0)
        assert (await permissions(user))[0] == 0o600
        assert {change.outcome for change in reported} == {Outcome.RESTRICTED}

    play(scene)


def test_an_acl_does_not_open_a_file_that_the_replay_has_made_private():
    async def scene(stage):
        user, other = await buffering(stage), await stage.mount("c1")
        async with outage(stage):
            await save(user, NEW, b"data", 0o640)
            await user.remove_xattr(NEW, acl.ACCESS)
            await user.set_xattr(NEW, acl.ACCESS, acl.encode(NAMED), 0)
            await other.set_xattr((), acl.DEFAULT, acl.encode(NAMED), 0)
        assert (await permissions(user))[0] == 0o600

    play(scene)
