"""Files with chunks, and a fake driver, for tests of the removal of deleted files."""

import trio
import trio.testing
from tidefs.fs.limits import CHUNK_BYTES
from tidefs.fs.messages.meta import Commit, NewChunk
from tidefs.metaserver.state.effects import Orphaned
from tidefs.metaserver.state.entries import ReserveHandles


def fill(cluster, inode, count):
    """Add ``count`` chunks to a file and return their handles."""
    first = cluster.do(ReserveHandles(count)).first
    written = [NewChunk(index, first + index, 1) for index in range(count)]
    base = cluster.state.attributes(inode).data_version
    cluster.do(Commit(inode, count * CHUNK_BYTES, None, [], written, base, False))
    return [chunk.handle for chunk in written]


def dropped(cluster):
    return [handle for effect in cluster.effects for handle in effect.handles]


class FakeDriver:
    """A driver that, like a leader, processes an entry's effects before it answers the proposer.

    ``meanwhile`` holds callbacks, one of which runs while each of the next entries is in flight.
    """

    def __init__(self, cluster):
        self.cluster = cluster
        self.orphaned = None
        self.meanwhile = []

    async def perform(self, request):
        await trio.lowlevel.checkpoint()
        if self.meanwhile:
            self.meanwhile.pop(0)()
        return self.do(request)

    def do(self, request):
        reply = self.cluster.do(request)
        for effect in self.cluster.effects:
            if isinstance(effect, Orphaned):
                self.orphaned(effect.inode)
        return reply
