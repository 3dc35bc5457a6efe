"""An offline client for tests: the real emulator on a fully cached tree."""

from tidefs.client.coda.disconnected.emulator import Emulator
from tidefs.client.coda.disconnected.local_parts import LocalParts
from tidefs.client.coda.disconnected.replies import TreeUpdater
from tidefs.client.coda.tree.records import request_of
from tidefs.fs.attributes import Kind
from tidefs.fs.codec import pack, unpack
from tidefs.fs.errors import TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.messages import meta
from tidefs.metaserver.state import keys
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.tables.back_references import key_of

START_NS = 1_700_000_000_000_000_000


class Storage(MemoryKeyValue):
    """A journal without a file."""

    def reserve(self, *, accepted=False):
        pass

    def commit(self):
        pass

    async def sync(self):
        pass


class Clock:
    """A clock that advances by one second whenever the wall time is read."""

    def __init__(self):
        self.now_ns = START_NS

    def wall_ns(self):
        self.now_ns += 10**9
        return self.now_ns

    def monotonic_ns(self):
        return self.now_ns


class Offline:
    """An offline client that has cached the whole of a server state."""

    def __init__(self, state, *, optimises=True):
        self.kv = Storage()
        self.clock = Clock()
        self.start(optimises=optimises)
        self.bytes = {}  # contents of the files written locally
        self.parts.merger.update_inode(state.attributes(ROOT))
        self.learn(state, ROOT)

    def start(self, *, optimises=True):
        """Read the tree and the log from the storage, as after a restart."""
        self.parts = parts = LocalParts(self.kv, tuple, optimises=optimises)
        self.log, self.tree = parts.log, parts.tree
        self.emulator = Emulator(self.kv, parts, self.clock, None, lambda _: None, lambda _: None)

    def learn(self, state, directory):
        request = meta.ReadDirectory(directory, 0, 1_000)
        listing = state.listing(directory, 0, 1_000)
        TreeUpdater(self.parts).learn(request, listing)
        for entry in listing.entries:
            if entry.attributes.kind is Kind.DIRECTORY:
                self.learn(state, entry.attributes.inode)

    def do(self, request):
        """Return the reply to the request, or its error code."""
        try:
            return self.emulator.answer(request)
        except TideError as error:
            return error.code

    def write(self, inode, content, mtime_ns=None):
        """Store new contents, as when a program writes and closes a file."""
        self.bytes[inode] = content
        return self.emulator.store(inode, len(content), len(content), mtime_ns)

    def changes(self):
        """Return the request names in the offline log."""
        return [type(request_of(change)).__name__ for _, change in self.log.all()]


def check_derived_records(tree):
    """Assert that exactly the entries have back references, and that no usage is counted."""
    assert dict(tree.kv.scan(keys.BACK_REFERENCE)) == {
        key_of(dentry.inode, directory, dentry.cookie): name
        for directory, name, dentry in tree.tables.names.all()
    }
    for prefix in (keys.TREE_SIZE, keys.UNREPORTED, keys.OWNER_USAGE):
        assert list(tree.kv.scan(prefix)) == []


def tree_of(state, content=lambda inode: None):
    """Return everything that a user can see of a state, except ctime, by path."""
    found = {}
    names_of = {}

    def walk(directory, path):
        for entry in state.listing(directory, 0, 10_000).entries:
            here = f"{path}/{entry.name.decode()}"
            names_of.setdefault(entry.attributes.inode, here)
            found[here] = seen(entry.attributes)
            if entry.attributes.kind is Kind.DIRECTORY:
                walk(entry.attributes.inode, here)

    def seen(one):
        target = state.read_link(one.inode) if one.kind is Kind.SYMLINK else None
        data = content(one.inode) if one.kind is Kind.FILE else None
        xattrs = {name: state.xattr(one.inode, name) for name in state.xattr_names(one.inode)}
        owner, times = (one.mode, one.uid, one.gid), (one.atime_ns, one.mtime_ns)
        same = names_of.get(one.inode)
        return one.kind.name, owner, times, one.links, one.size, target, data, same, xattrs

    found["/"] = seen(state.attributes(ROOT))
    walk(ROOT, "")
    return found


def copied(request):
    """Return the request after a serialisation round trip."""
    return type(request)(*unpack(pack(request)))
