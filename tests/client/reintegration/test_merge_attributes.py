"""Attributes that two machines have changed are merged individually."""

import struct

import pytest
from msgspec.structs import astuple
from tidefs.client.coda.tree.records import DOUBT, Attempt, Doubt, request_of
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs import acl
from tidefs.fs.codec import pack
from tidefs.fs.messages.meta import StoredReply
from tidefs.fs.rpc.connection import Mutation
from tidefs.metaserver.state.keys import numbered
from tidefs.tests.client.reintegration.merge_table import F, play, replace

YEAR_NS = 365 * 86_400 * 10**9


async def both(two, anna_does, bert_does):
    """Anna changes a file offline, and Bert changes it too. Return the attributes and extended
    attributes that Bert then sees, and the details of Anna's conflicts."""
    async with two() as (anna, bert):
        await anna.put(F, b"old")
        await anna.user.set_xattr((b"f.txt",), b"user.a", b"old", 0)
        await anna.user.get_xattr((b"f.txt",), b"user.a")
        await anna.leave()
        await anna_does(anna)
        await bert_does(bert)
        await anna.come_back()
        found = await bert.look(F)
        xattrs = {
            name: await bert.user.get_xattr((b"f.txt",), name)
            for name in await bert.user.list_xattrs((b"f.txt",))
            if not name.startswith(b"user.tidefs")
        }
        return found, xattrs, [conflict.detail for conflict in anna.conflicts()]


def setting(**new):
    return lambda laptop: laptop.user.change((b"f.txt",), NewAttributes(**new))


async def test_different_attributes_merge(autojump_clock, two):
    found, _, said = await both(two, setting(mode=0o600), setting(gid=7))
    assert (found.mode, found.gid, said) == (0o600, 7, [])


async def test_the_remote_value_wins_for_the_same_attribute(autojump_clock, two):
    found, _, said = await both(two, setting(mode=0o600), setting(mode=0o640))
    assert found.mode == 0o640
    assert said == [
        "the permissions were changed to 0o600 locally, and to 0o640 remotely:"
        " the remote values are kept"
    ]


async def test_a_file_has_the_time_of_its_local_write(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.put(F, b"old")
        await anna.leave()
        await anna.put(F, b"new")
        await anna.put("/empty", b"")
        times = [(await anna.look(path)).mtime_ns for path in (F, "/empty")]
        await anna.come_back()
        assert [(await bert.look(path)).mtime_ns for path in (F, "/empty")] == times


async def test_a_locally_set_time_is_preserved(autojump_clock, two):
    found, _, said = await both(two, setting(mtime_ns=YEAR_NS), setting(mode=0o600))
    assert (found.mtime_ns, found.mode, said) == (YEAR_NS, 0o600, [])


@pytest.mark.parametrize("way", ["mkdir", "symlink", "link", "put", "remove", "move"])
async def test_the_time_of_a_directory_is_preserved_though_a_reply_was_lost(
    autojump_clock, two, way
):
    """The servers applied this client's change to the directory before the link broke. That change
    must not be attributed to another client."""
    arguments = {"symlink": ("/d/new", b"x"), "put": ("/d/new", b""), "remove": ("/d/old",)}
    arguments |= {"link": ("/d/old", "/d/new"), "move": ("/d/old", "/d/new")}
    async with two() as (anna, bert):
        await anna.mkdir("/d")
        await anna.put("/d/old", b"old")
        await anna.leave()
        emulated = anna.servers._emulated
        anna.servers._emulated = lambda request, _=None, data=(): emulated(request, Doubt(), data)
        await getattr(anna, way)(*arguments.get(way, ("/d/new",)))
        del anna.servers._emulated
        ((number, change),) = anna.local.log.all()
        assert change.is_in_doubt
        reply = StoredReply(True, list(astuple(await bert.remote.call(request_of(change)))))
        attempt = Attempt(Mutation(1, 0, 1), change.method, reply=reply)
        anna.local.journal.put(numbered(DOUBT, number), pack(Doubt([attempt])))
        await anna.user.change((b"d",), NewAttributes(mtime_ns=YEAR_NS))
        await anna.come_back()
        assert (await bert.look("/d")).mtime_ns == YEAR_NS
        assert not anna.conflicts()


async def test_the_time_that_was_set_last_is_sent(autojump_clock, two, monkeypatch):
    """This applies even if the file was opened between its last write and the time change."""

    monkeypatch.setattr("tidefs.client.coda.reintegration.sender.UNITS_MAX", 1)
    async with two() as (anna, bert):
        await anna.put(F, b"old")
        await anna.leave()
        await anna.put(F, b"anna")
        await anna.get(F)
        await anna.user.change((b"f.txt",), NewAttributes(mtime_ns=YEAR_NS))
        await anna.come_back()
        assert (await bert.tree(), (await bert.look(F)).mtime_ns) == ({F: b"anna"}, YEAR_NS)


async def test_attributes_that_were_set_before_do_not_hide_what_others_wrote(autojump_clock, two):
    """The reply to the first change shows the newest version, whose data this client does not
    have."""
    async with two() as (anna, bert):
        await anna.put(F, b"old")
        await anna.leave()
        await anna.chmod(F, 0o600)
        await anna.put(F, b"anna")
        await bert.put(F, b"bert")
        await anna.come_back()
        assert sorted((await bert.tree()).values()) == [b"anna", b"bert"]


def xattr(name, value):
    return lambda laptop: laptop.user.set_xattr((b"f.txt",), name, value, 0)


async def test_extended_attributes_merge(autojump_clock, two):
    _, found, said = await both(two, xattr(b"user.a", b"anna"), xattr(b"user.b", b"bert"))
    assert (found, said) == ({b"user.a": b"anna", b"user.b": b"bert"}, [])


async def test_the_remote_value_wins_for_the_same_extended_attribute(autojump_clock, two):
    _, found, said = await both(two, xattr(b"user.a", b"anna"), xattr(b"user.a", b"bert"))
    assert found == {b"user.a": b"bert"}
    assert said == ["another client changed the attribute user.a as well: the remote value is kept"]


async def test_a_conflict_on_an_attribute_name_that_is_not_utf8_is_reported(autojump_clock, two):
    name = b"user.\xff"
    _, found, said = await both(two, xattr(name, b"anna"), xattr(name, b"bert"))
    assert found[name] == b"bert"
    assert ["user.\\xff" in one for one in said] == [True]


async def test_the_bytes_of_others_are_cached_after_a_change_of_the_mode(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.put("/f", b"old")
        await anna.leave()
        await anna.chmod("/f", 0o600)
        await bert.put("/f", b"newer")
        await anna.come_back()
        await anna.leave()
        assert await anna.get("/f") == b"newer"
        inode = (await anna.look("/f")).inode
        assert anna.local.tree.inode(inode).data_version == (await bert.look("/f")).data_version
        await anna.put("/f", b"newest")
        await anna.come_back()
        assert await bert.tree() == {"/f": b"newest"}


@pytest.mark.parametrize("order", [1, -1])
async def test_a_mode_and_a_group_do_not_add_up_to_new_readers(autojump_clock, two, order):
    ours, theirs = [setting(mode=0o640), setting(gid=7)][::order]
    async with two() as (anna, bert):
        await play(anna, [("put", F, b"secret"), ("chmod", F, 0o600)])
        await anna.leave()
        await ours(anna)
        await theirs(bert)
        await anna.come_back()
        found = await bert.look(F)
        assert (found.mode, found.gid) != (0o640, 7)
        assert len(anna.conflicts()) == 1


async def test_a_save_inherits_a_denial(autojump_clock, two):
    denial = struct.pack("<I" + "HHi" * 5, 2, 1, 6, -1, 2, 0, 1234, 4, 4, -1, 16, 4, -1, 32, 4, -1)
    _, xattrs, said = await both(
        two,
        lambda anna: play(anna, replace(b"secret")),
        lambda bert: bert.user.set_xattr((b"f.txt",), acl.ACCESS, denial, 0),
    )
    assert (xattrs, said) == ({acl.ACCESS: denial}, [])
