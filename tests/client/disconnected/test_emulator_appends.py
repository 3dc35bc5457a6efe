"""O_APPEND in a mode that supports offline work: no client's appends are lost."""

import os

import pytest
import trio
from tidefs.client.wholefile.container import checksum_read
from tidefs.fs.limits import KIB
from tidefs.tests.client.conftest import mounted
from tidefs.tests.client.disconnected.cut_link import ROOT, State, on_a_link

FLAGS = os.O_WRONLY | os.O_APPEND


async def opened(mount, inode, flags=FLAGS):
    return (await mount.open(inode, flags)).handle


async def close(mount, handle):
    await mount.flush(handle)
    await mount.release(handle)


@pytest.mark.parametrize("before", [0, 5, 100 * KIB])
async def test_appends_of_all_clients_are_preserved(autojump_clock, cluster, before):
    async with (
        on_a_link(cluster) as first,
        on_a_link(cluster) as second,
        mounted(cluster, "nfs") as third,
    ):
        mounts = (first, second, third)
        inode = await first.write_file(ROOT, b"log", b"." * before)
        handles = [await opened(mount, inode) for mount in mounts]

        async def append(mount, handle, letter):
            for number in range(20):
                await mount.write(handle, 0, letter * 5, append=True)
                if number % 4 == 0:
                    await trio.sleep(cluster.weather.random.random() * 0.2)
            await close(mount, handle)

        async with trio.open_nursery() as nursery:
            for mount, handle, letter in zip(mounts, handles, (b"a", b"b", b"c"), strict=True):
                nursery.start_soon(append, mount, handle, letter)
        content = cluster.content(inode)[before:]
        pieces = [content[at : at + 5] for at in range(0, len(content), 5)]
        assert sorted(pieces) == [b"aaaaa"] * 20 + [b"bbbbb"] * 20 + [b"ccccc"] * 20
        for mount in (first, second):
            assert (await mount.read_file(inode))[before:] == content


async def test_appends_to_an_open_file_become_visible_soon(autojump_clock, cluster):
    async with on_a_link(cluster) as mount:
        inode = await mount.write_file(ROOT, b"log", b"begin")
        handle = await opened(mount, inode)
        for number in range(5):
            await mount.write(handle, 0, b"%d" % number, append=True)
            await trio.sleep(0.2)
            assert cluster.content(inode) == b"begin" + b"01234"[: number + 1]
        await mount.leave()
        await mount.write(handle, 0, b"road", append=True)
        await mount.come_back()
        await mount.write(handle, 0, b"home", append=True)
        await trio.sleep(1)
        assert cluster.content(inode) == b"begin01234roadhome"
        await close(mount, handle)
        container = mount.containers.newest(inode)
        assert container.checksum == await checksum_read(container)
        calls = len(cluster.calls)
        assert await mount.read_file(inode) == b"begin01234roadhome"
        assert len(cluster.calls) == calls


async def test_concurrent_remote_writes_are_preserved(autojump_clock, cluster):
    """The link fails before this client has learned of the remote write."""
    async with on_a_link(cluster) as mount, on_a_link(cluster) as other:
        inode = await mount.write_file(ROOT, b"log", b"begin")
        handle = await opened(mount, inode)
        await other.write_file(ROOT, b"log", b"BEGIN")
        await mount.leave()
        await mount.write(handle, 0, b"mine", append=True)
        await close(mount, handle)
        await mount.come_back()
        assert mount.servers.state is State.CONNECTED
        found = {
            cluster.content(entry.attributes.inode)
            for entry in cluster.state.listing(ROOT, 0, 100).entries
        }
        assert found == {b"BEGIN", b"beginmine"}
