"""A data directory is formatted once, explicitly, and a server starts only on a formatted one."""

import pytest
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.process.identity import IDENTITY
from tidefs.fs.rpc.handshake import Identity
from tidefs.metaserver.storage.data_directory import format_directory, open_directory
from tidefs.metaserver.storage.recovery import has_hard_state, recover
from tidefs.metaserver.storage.store_memory import MemoryStores

from ..gated_disk import GatedDisk

OURS = Identity("cluster", "metaserver", 1)
FOUNDERS = [ServerAddress(n, f'"host" {n}\\ ü𝄞\x7f', [f"tcp:h:{n}", "unix:/x"]) for n in (1, 2, 3)]
OWN = ServerAddress(1, "here", ["tcp:here:1"])
OLD = 'format = 1\nrole = "metaserver"\ncluster = "cluster"\nserver = 1\n'


def with_identity(text):
    disk = GatedDisk()
    disk.open(IDENTITY, create=True).write(0, [text.encode()])
    return disk


async def refused(coroutine, code=Code.FOREIGN_FOLDER):
    with pytest.raises(TideError) as caught:
        await coroutine
    assert caught.value.code is code
    return caught.value.detail


async def test_a_founder_stores_the_founding_configuration():
    disk = GatedDisk()
    assert await format_directory(disk, OURS, "data", FOUNDERS)
    configuration = await open_directory(disk.after_crash(), OURS, "data", OWN)
    assert configuration.voters == [1, 2, 3]
    assert configuration.places == FOUNDERS
    assert not configuration.voters_before
    assert not configuration.learners


async def test_a_joining_member_belongs_to_no_group():
    disk = GatedDisk()
    assert await format_directory(disk, OURS, "data", None)
    configuration = await open_directory(disk.after_crash(), OURS, "data", OWN)
    assert configuration.voters == configuration.places == []


async def test_a_directory_without_a_list_of_founders_is_a_group_of_one():
    disk = with_identity(OLD)
    configuration = await open_directory(disk, OURS, "data", OWN)
    assert configuration.voters == [1]
    assert configuration.places == [OWN]
    assert not await format_directory(disk, OURS, "data", [OWN])
    assert "as a group of one" in await refused(format_directory(disk, OURS, "data", FOUNDERS))
    assert "as a group of one" in await refused(format_directory(disk, OURS, "data", None))


async def test_formatting_is_idempotent():
    disk = GatedDisk()
    await format_directory(disk, OURS, "data", FOUNDERS)
    moved = [ServerAddress(place.server, "new", ["tcp:new:1"]) for place in reversed(FOUNDERS)]
    assert not await format_directory(disk, OURS, "data", moved)
    joining = GatedDisk()
    await format_directory(joining, OURS, "data", None)
    assert not await format_directory(joining, OURS, "data", None)


async def test_a_conflicting_format_is_refused_with_the_existing_one():
    disk = GatedDisk()
    await format_directory(disk, OURS, "data", FOUNDERS)
    words = await refused(format_directory(disk, OURS, "data", FOUNDERS[:1]))
    assert "formatted already, as a founder of the group of 0000000000000001, 0000" in words
    assert "as a founder" in await refused(format_directory(disk, OURS, "data", None))
    joining = GatedDisk()
    await format_directory(joining, OURS, "data", None)
    assert "to join a group" in await refused(format_directory(joining, OURS, "data", FOUNDERS))
    other = Identity("cluster", "metaserver", 2)
    expected = "belongs to server 0000000000000001 (decimal 1), not 0000000000000002"
    assert expected in await refused(format_directory(disk, other, "data", None))


async def test_foreign_files_are_refused_and_left_untouched():
    disk = GatedDisk()
    disk.open("thesis.tex", create=True)
    assert "thesis.tex" in await refused(format_directory(disk, OURS, "data", FOUNDERS))
    assert "thesis.tex" in await refused(open_directory(disk, OURS, "data", OWN))
    assert disk.names("") == ["thesis.tex"]


async def test_an_unformatted_directory_is_refused():
    words = await refused(open_directory(GatedDisk(), OURS, "data", OWN))
    assert "data is not formatted" in words
    assert "tidefs metaserver --format" in words
    assert "tidefs cluster replace" in words


async def test_a_crash_during_formatting_leaves_the_directory_unformatted():
    """Crash at every sync: the directory is either complete or can be formatted again."""
    for survived in range(10):
        disk = GatedDisk()
        left = [survived]

        def crash_at(path, left=left):
            left[0] -= 1
            if left[0] < 0:
                raise TideError(Code.DEVICE_ERROR, path)

        disk.on_sync = crash_at
        try:
            await format_directory(disk, OURS, "data", FOUNDERS)
        except TideError:
            after = disk.after_crash()
            assert "not formatted" in await refused(open_directory(after, OURS, "data", OWN))
            assert await format_directory(after, OURS, "data", FOUNDERS)
            disk = after
        else:
            assert survived, "nothing was synced"
            return
        assert (await open_directory(disk.after_crash(), OURS, "data", OWN)).places == FOUNDERS
    raise AssertionError("it syncs for ever")


async def test_a_missing_hard_state_is_refused():
    disk = GatedDisk()
    await format_directory(disk, OURS, "data", FOUNDERS)
    disk.remove("hard_state")
    found = await recover(disk, MemoryStores(disk), OURS.cluster, segment_bytes=4096)
    founders = await open_directory(disk, OURS, "data", OWN)
    words = await refused(has_hard_state(disk, found, OURS.server, founders), Code.CORRUPT)
    assert "hard_state is missing" in words


@pytest.mark.parametrize("founders", ["7", '[{ server = "x", host = "", addresses = [] }]', "[[]]"])
async def test_a_damaged_list_of_founders_is_refused(founders):
    disk = with_identity(OLD + f"founders = {founders}\n")
    words = await refused(open_directory(disk, OURS, "data", OWN), Code.CORRUPT)
    assert "data/identity: the list of founders" in words
