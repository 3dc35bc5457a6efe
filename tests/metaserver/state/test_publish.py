"""Publish: the contents of a file are replaced in one entry."""

import pytest
from tidefs.fs.errors import Code
from tidefs.fs.limits import CHUNK_BYTES, INLINE_MAX_BYTES
from tidefs.fs.messages.meta import (
    Commit,
    CreateUnnamed,
    MakeSymlink,
    NewChunk,
    Patch,
    Publish,
    SetAttributes,
)
from tidefs.fs.messages.volumes import CreateVolume, Settings
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.effects import ChunksDropped
from tidefs.metaserver.state.entries import Reap, ReserveHandles


@pytest.fixture
def file(cluster):
    cluster.do(ReserveHandles(100))
    return cluster.file()


@pytest.fixture
def source(cluster, file):
    return cluster.do(CreateUnnamed(1, 0o600, 0, 0, 0, False)).attributes.inode


def write(cluster, inode, content):
    patch = Patch(0, len(content))
    cluster.do(Commit(inode, len(content), None, [patch], [], 0, False), content)


def write_chunks(cluster, inode, size, *handles):
    base = cluster.state.attributes(inode).data_version
    chunks = [NewChunk(index, handle, 5) for index, handle in enumerate(handles)]
    cluster.do(Commit(inode, size, None, [], chunks, base, False))


def publish(cluster, inode, source=0, size=0, payload=b"", mtime_ns=None, base=0):
    after = cluster.do(Publish(inode, source, size, mtime_ns, base), payload).attributes
    assert check(cluster.state) == []
    return after


def handles(cluster, inode):
    return [chunk.handle for chunk in cluster.state.chunks(inode, 0, 100)]


def test_small_content(cluster, file):
    write(cluster, file, b"a longer one")
    before = cluster.state.attributes(file)
    after = publish(cluster, file, size=5, payload=b"short")
    assert cluster.state.content(file) == (after, b"short")
    assert (after.size, after.stored_bytes) == (5, 5)
    assert after.data_version == before.data_version + 1
    assert after.mtime_ns == after.ctime_ns == cluster.now
    assert publish(cluster, file, size=9, payload=b"short", mtime_ns=-3).mtime_ns == -3
    assert publish(cluster, file).stored_bytes == 0


def test_small_content_in_place_of_chunks(cluster, file):
    write_chunks(cluster, file, 2 * CHUNK_BYTES, 1, 2)
    publish(cluster, file, size=5, payload=b"short")
    assert cluster.effects == [ChunksDropped([1, 2])]
    assert cluster.state.content(file)[1] == b"short"


def test_chunks_move_from_the_source(cluster, file, source):
    write_chunks(cluster, file, 3 * CHUNK_BYTES, 1, 2, 3)
    write_chunks(cluster, source, CHUNK_BYTES + 5, 4, 5)
    after = publish(cluster, file, source, size=CHUNK_BYTES + 5)
    assert cluster.effects == [ChunksDropped([1, 2, 3])]
    assert handles(cluster, file) == [4, 5]
    assert (after.size, after.stored_bytes) == (CHUNK_BYTES + 5, CHUNK_BYTES + 5)
    left = cluster.state.attributes(source)
    assert (left.size, left.stored_bytes) == (0, 0)
    cluster.do(Reap([source]))
    assert cluster.effects == [], "it takes no chunk along"
    assert handles(cluster, file) == [4, 5]


def test_a_small_source(cluster, file, source):
    write(cluster, source, b"content")
    after = publish(cluster, file, source, size=10)
    assert cluster.state.content(file) == (after, b"content")
    assert after.size == 10
    assert cluster.state.content(source)[1] == b""


def test_size_differs_from_the_source(cluster, file, source):
    write_chunks(cluster, source, CHUNK_BYTES + 5, 4, 5)
    after = publish(cluster, file, source, size=7)
    assert handles(cluster, file) == [4]
    assert (after.size, cluster.state.chunk(4).cut) == (7, 7)


def test_publish_with_an_outdated_base_is_refused(cluster, file):
    write(cluster, file, b"first")
    version = cluster.state.attributes(file).data_version
    publish(cluster, file, size=1, payload=b"2", base=version)
    late = Publish(file, 0, 1, None, version)
    assert cluster.refused(late, b"3") == Code.LAYOUT_CHANGED


def test_invalid_publish_is_refused(cluster, file, source):
    other = cluster.file(b"other")
    link = cluster.do(MakeSymlink(1, b"link", b"to", 0, 0)).attributes.inode
    assert cluster.refused(Publish(file, other, 0, None, 0)) == Code.INVALID, "it has a name"
    assert cluster.refused(Publish(source, source, 0, None, 0)) == Code.INVALID
    assert cluster.refused(Publish(link, source, 0, None, 0)) == Code.INVALID
    assert cluster.refused(Publish(1, source, 0, None, 0)) == Code.IS_A_DIRECTORY
    assert cluster.refused(Publish(file, source, 1, None, 0), b"x") == Code.INVALID
    assert cluster.refused(Publish(file, 0, 1, None, 0), b"more") == Code.INVALID
    large = bytes(INLINE_MAX_BYTES + 1)
    assert cluster.refused(Publish(file, 0, len(large), None, 0), large) == Code.INVALID
    assert cluster.refused(Publish(file, 99, 0, None, 0)) == Code.STALE_HANDLE


def test_source_is_created_in_the_volume_of_the_target(cluster, file, source):
    volume = cluster.do(CreateVolume("work", 1, b"work", 0o755, 0, 0, Settings()))
    inside = cluster.file(b"inside", volume.root)
    beside = cluster.do(CreateUnnamed(inside, 0o600, 0, 0, 0, False)).attributes.inode
    write_chunks(cluster, beside, 5, 4)
    publish(cluster, inside, beside, size=5)
    assert handles(cluster, inside) == [4]
    assert cluster.refused(Publish(inside, source, 0, None, 0)) == Code.CROSS_DEVICE


def test_late_commit_does_not_restore_a_dropped_chunk(cluster, file, source):
    """The chunk that came from the source has a lower handle than the one that it replaced."""
    write_chunks(cluster, source, 5, 4)
    write_chunks(cluster, file, 5, 9)
    publish(cluster, file, source, size=5)
    late = Commit(file, 5, None, [], [NewChunk(0, 9, 5)], 0, True)
    assert cluster.refused(late) == Code.LAYOUT_CHANGED
    cluster.do(SetAttributes(file, size=0))
    base = cluster.state.attributes(file).data_version
    late = Commit(file, 5, None, [], [NewChunk(0, 9, 5)], base, False)
    assert cluster.refused(late) == Code.LAYOUT_CHANGED
