"""A state with the trash of cluster version 2, and random trees to delete in it."""

from tidefs.fs.attributes import Kind
from tidefs.fs.messages import meta
from tidefs.metaserver.state.entries import Reap
from tidefs.metaserver.state.read_requests import READS


def ask(state, request):
    return READS[type(request)](state, request)


def look(state, inode):
    """Return all entries below an inode, with the attributes and data that a program sees."""
    found = {}
    for entry in ask(state, meta.ReadDirectory(inode, 0, 1000)).message.entries:
        seen, there = entry.attributes, entry.attributes.inode
        same = ask(state, meta.Lookup(inode, entry.name)).message.attributes
        assert same == seen
        own = ask(state, meta.ListXattrs(there)).message.names
        values = {name: ask(state, meta.GetXattr(there, name)).message.value for name in own}
        facts = [seen.kind, seen.mode, seen.uid, seen.gid, seen.mtime_ns, values]
        if seen.kind is Kind.DIRECTORY:
            facts.append(look(state, there))
        else:
            facts += [seen.links, seen.size]
        if seen.kind is Kind.FILE:
            facts.append(bytes(ask(state, meta.GetContent(there, 0)).payload))
        found[entry.name] = facts
    return found


def as_trashed(seen):
    """A result of ``look`` as the trash shows it: files have only their owner's permissions."""
    shown = {name: [*facts] for name, facts in seen.items()}
    for facts in shown.values():
        if facts[0] is Kind.DIRECTORY:
            facts[-1] = as_trashed(facts[-1])
        elif facts[0] is not Kind.SYMLINK:
            facts[1] &= 0o700
    return shown


def remove_all(cluster, directory):
    """Remove the contents as ``rm -r`` does, with no file open."""
    for entry in cluster.state.listing(directory, 0, 1000).entries:
        inode = entry.attributes.inode
        if entry.attributes.kind is Kind.DIRECTORY:
            remove_all(cluster, inode)
            cluster.do(meta.RemoveDirectory(directory, entry.name))
        else:
            cluster.do(meta.Unlink(directory, entry.name))
        cluster.do(Reap([inode]))


def grow(cluster, parent, depth, randomness):
    """Create a random tree with files, xattrs, hard links and symbolic links."""
    for number in range(randomness.randrange(1, 4)):
        file = cluster.file(b"file %d" % number, parent)
        content = randomness.randbytes(5)
        patch = [meta.Patch(0, len(content))]
        cluster.do(meta.Commit(file, 0, None, patch, [], 0, False), content)
        cluster.do(meta.SetXattr(file, b"user.x", b"%d" % number, 0))
        if randomness.random() < 0.4:
            cluster.do(meta.Link(file, parent, b"link %d" % number))
    cluster.do(meta.MakeSymlink(parent, b"arrow", b"file 0", 3, 4))
    if depth:
        for number in range(randomness.randrange(1, 3)):
            below = cluster.directory(b"dir %d" % number, parent)
            grow(cluster, below, depth - 1, randomness)
            cluster.do(meta.SetAttributes(below, mtime_ns=randomness.randrange(10**18)))
