"""The search for PATH@NAME, and the view of one snapshot, on the real state machine."""

import os

import pytest
from tidefs.client.mount.snapshot_view import SnapshotView, find_snapshot
from tidefs.client.servers.future import settled
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.messages import meta
from tidefs.fs.messages.snapshots import CreateSnapshot, RemoveSnapshot
from tidefs.fs.messages.volumes import CreateVolume, Settings
from tidefs.fs.snapshot_inodes import inode_in
from tidefs.metaserver.state.read_requests import READS


@pytest.fixture
async def client(cluster, on):
    """A mount whose read requests use the metaserver's handlers, including in snapshots."""
    async with on("strict") as mount:
        usual = mount.meta.answer

        def answer(request, payload):
            read = READS.get(type(request))
            return usual(request, payload) if read is None else read(cluster.state, request)

        mount.meta.answer = answer
        mount.vfs.kernel = None
        yield mount


def directory(cluster, name, parent=ROOT):
    return cluster.apply(meta.MakeDirectory(parent, name, 0o755, 0, 0)).attributes.inode


def snapshot(cluster, inode, name):
    """Create a snapshot and return its root."""
    return inode_in(cluster.apply(CreateSnapshot(inode, name)).number, inode)


async def found(client, text, top=ROOT):
    return (await find_snapshot(client.meta, top, text)).inode


async def test_an_ambiguous_text_is_refused_with_both_exact_forms(cluster, client):
    short = snapshot(cluster, directory(cluster, b"a"), b"b@c")
    assert await found(client, "/a@b@c") == short
    long = snapshot(cluster, directory(cluster, b"a@b"), b"c")
    with pytest.raises(TideError, match="write /a/@b@c or /a@b/@c"):
        await found(client, "/a@b@c")
    assert [await found(client, text) for text in ("/a/@b@c", "/a@b/@c")] == [short, long]


async def test_a_real_entry_named_like_the_snapshot_directory_hides_nothing(cluster, client):
    directory(cluster, b".snapshots")
    root = snapshot(cluster, ROOT, b"s")
    assert await found(client, "/@s") == root


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("/mnt/work@s", "no directory /mnt .PATH starts at the root"),
        ("/work@t", "/work has no snapshot t .it has: s"),
        ("/@t", "/ has no snapshot t .it has: none"),
        ("/work/file@s", "/work/file is not a directory"),
        ("/work/.snapshots/s@s", "name a live directory"),
        (f"/{'x' * 300}@s", "no directory"),
        (f"/work@{'x' * 300}", "has no snapshot"),
    ],
    ids=range(7),
)
async def test_the_error_names_the_missing_component(cluster, client, text, said):
    work = directory(cluster, b"work")
    cluster.apply(meta.Create(work, b"file", Kind.FILE, 0o644, 0, 0, 0, True, False))
    snapshot(cluster, work, b"s")
    with pytest.raises(TideError, match=said):
        await found(client, text)


async def test_a_limited_machine_finds_a_volume_below_a_directory(cluster, client):
    home = directory(cluster, b"home")
    volume = cluster.apply(CreateVolume("ann", home, b"ann", 0o755, 0, 0, Settings()))
    root = snapshot(cluster, directory(cluster, b"ann", volume.root), b"s")
    assert await found(client, "/home/ann/ann@s", volume.root) == root
    with pytest.raises(TideError, match="outside volume ann"):
        await found(client, "/home/bob@s", volume.root)


@pytest.mark.parametrize("is_same_directory", [True, False])
async def test_a_later_snapshot_with_the_same_number_is_never_shown(
    cluster, client, is_same_directory
):
    work = directory(cluster, b"work")
    sub = directory(cluster, b"old", work)
    root = snapshot(cluster, work, b"s")
    view = SnapshotView(client.vfs, await find_snapshot(client.meta, ROOT, "/work@s"), "/work@s")
    old = (await settled(view.lookup(root, b"old"))).attributes.inode

    # All of this happens while the client has no connection.
    cluster.apply(RemoveSnapshot(work, b"s"))
    directory(cluster, b"new", sub)
    cluster.state.totals.snapshot = 0
    number = cluster.apply(CreateSnapshot(work if is_same_directory else ROOT, b"s")).number
    assert inode_in(number, work) == root
    client.vfs.linked()

    for read in (
        lambda: view.lookup(old, b"new"),
        lambda: view.lookup(old, b"absent"),
        lambda: view.opendir(old),
        lambda: view.open(old, os.O_RDONLY),
    ):
        with pytest.raises(TideError, match="was removed") as refused:
            await settled(read())
        assert refused.value.code is Code.STALE_HANDLE


async def test_a_file_handle_from_another_snapshot_is_stale(cluster, client):
    other = snapshot(cluster, ROOT, b"other")
    snapshot(cluster, ROOT, b"s")
    view = SnapshotView(client.vfs, await find_snapshot(client.meta, ROOT, "/@s"), "/@s")
    with pytest.raises(TideError, match="is not in /@s"):
        view.lookup(other, b".")
