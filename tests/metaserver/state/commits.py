"""Commits chunks to files of a state, and truncates them."""

from tidefs.fs.limits import CHUNK_BYTES
from tidefs.fs.messages.meta import Commit, NewChunk, SetAttributes
from tidefs.metaserver.state.entries import ReserveHandles


def chunks(inode, *written, size=0, base=0, data_changed=False, mtime_ns=None):
    """A Commit of (index, handle, version) chunks."""
    return Commit(
        inode, size, mtime_ns, [], [NewChunk(*chunk) for chunk in written], base, data_changed
    )


def version_of(cluster, inode):
    return cluster.state.attributes(inode).data_version


def truncate(cluster, inode, size):
    return cluster.do(SetAttributes(inode, size=size)).attributes


def written(cluster):
    """A session, and a file to which it has committed the chunks 1 and 2."""
    cluster.do(ReserveHandles(100))
    session, file = cluster.session(), cluster.file()
    base = version_of(cluster, file)
    request = chunks(file, (0, 1, 5), (1, 2, 5), size=2 * CHUNK_BYTES, base=base)
    assert cluster.apply(request, session=session, sequence=1).attributes.size
    return session, file
