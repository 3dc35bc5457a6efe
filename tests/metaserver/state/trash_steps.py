"""Writes files, reads the trash of a state, and purges what is due."""

from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages import meta
from tidefs.metaserver.state.effects import ChunksDropped
from tidefs.metaserver.state.entries import Reap
from tidefs.tests.metaserver.state.trash_bins import ask


def listed(cluster, directory):
    """The attributes of all entries by name, read in short pages."""
    found, cookie, is_complete = {}, 0, False
    while not is_complete:
        page = ask(cluster.state, meta.ReadDirectory(directory, cookie, 3)).message
        for entry in page.entries:
            assert at(cluster, directory, entry.name) == entry.attributes.inode
            found[entry.name], cookie = entry.attributes, entry.cookie
        is_complete = page.end
    return found


def at(cluster, inode, *names):
    for name in names:
        inode = ask(cluster.state, meta.Lookup(inode, name)).message.attributes.inode
    return inode


def hours(cluster, volume=1):
    """Return the inodes of the hourly directories, oldest first."""
    try:
        return [one.inode for one in listed(cluster, at(cluster, volume, b".trash")).values()]
    except TideError as error:
        if error.code is not Code.NO_ENTRY:
            raise
        return []


def write(cluster, name, content, parent=1, mode=0o644):
    file = cluster.file(name, parent, mode)
    cluster.do(meta.Commit(file, 0, None, [meta.Patch(0, len(content))], [], 0, False), content)
    return file


def content_of(cluster, inode):
    return bytes(ask(cluster.state, meta.GetContent(inode, 0)).payload)


def settle(cluster):
    """Reap and sweep until nothing is left, and return the dropped chunks."""
    dropped = []
    while cluster.state.has_leftovers() or cluster.state.has_orphans():
        cluster.do(Reap(cluster.state.orphans()))
        dropped += [h for e in cluster.effects if isinstance(e, ChunksDropped) for h in e.handles]
    return dropped
