"""The cached tree is built from replies and compared with the servers' state."""

import random
from unittest.mock import patch

import pytest
from tidefs.client.coda.disconnected import local_parts
from tidefs.client.coda.disconnected.replies import TreeUpdater
from tidefs.fs.attributes import Kind
from tidefs.fs.codec import pack, unpack
from tidefs.fs.errors import TideError
from tidefs.fs.messages import meta
from tidefs.fs.messages.leases import Confirm, Nodes
from tidefs.metaserver.state import keys
from tidefs.metaserver.state.entries import FormatCluster, LogEntry, Reap
from tidefs.metaserver.state.keys import LISTING
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.state.read_requests import READS
from tidefs.tests.client.disconnected.offline import check_derived_records
from tidefs.tests.depth import deep

ROOT = 1
NAMES = [b"a", b"b", b"c", b"d"]
XATTRS = [b"user.one", b"user.two"]


class Servers:
    """The real state machine."""

    def __init__(self):
        self.state = State(MemoryKeyValue())
        self.change(FormatCluster("test", 1, 0o755, 0, 0))

    def change(self, request):
        index = self.state.totals.applied_index + 1
        fields = unpack(pack(request))
        entry = LogEntry(index, 1, index * 1000, 0, 0, index, request.METHOD, fields, b"")
        reply, _ = self.state.apply(entry)
        if isinstance(reply, TideError):
            raise reply
        return reply

    def answer(self, request):
        if isinstance(request, meta.Change):
            return self.change(request)
        if isinstance(request, Confirm):
            found = (self.state.tables.inodes.get(inode) for inode in request.inodes)
            return Nodes([one.attributes() for one in found if one is not None])
        return READS[type(request)](self.state, request).message


class Client:
    """Caches the replies to its own requests. Up to ``late`` replies are delayed and reordered."""

    def __init__(self, servers, late=0, seed=0, changed=()):
        self.servers = servers
        with patch.object(local_parts, "Trails", lambda: changed):  # in place of a log
            self.parts = local_parts.LocalParts(MemoryKeyValue(), tuple)
        self.tree = self.parts.tree
        self.replies = TreeUpdater(self.parts)
        self.random = random.Random(seed)
        self.late = late
        self.queue = []

    def ask(self, request):
        try:
            reply = self.servers.answer(request)
        except TideError as error:
            self.replies.refused(request, error)
            return None
        self.queue.append((request, reply))
        while len(self.queue) > self.late:
            self.replies.learn(*self.queue.pop(self.random.randrange(len(self.queue))))
        return reply

    def catch_up(self):
        while self.queue:
            self.replies.learn(*self.queue.pop(0))

    def list(self, inode, count_max=3):
        cookie = 0
        while True:
            reply = self.ask(meta.ReadDirectory(inode, cookie, count_max))
            if reply is None or reply.end:
                return
            cookie = reply.entries[-1].cookie

    def get_wanted(self):
        """Fetch everything that the tree wants refreshed, until nothing remains."""
        self.catch_up()
        for _ in range(100):
            wanted = self.parts.refreshes.wanted(1000)
            if not wanted:
                return
            for one in wanted:
                number = one.inode.number
                if self.ask(meta.GetAttributes(number)) is None:
                    self.parts.refreshes.cancel(number)
                    continue
                if one.names:
                    self.list(number)
                if one.inode.kind is Kind.SYMLINK:
                    self.ask(meta.ReadLink(number))
                self.catch_up()
                if one.inode.xattrs:
                    state = self.servers.state
                    values = {name: state.xattr(number, name) for name in state.xattr_names(number)}
                    self.parts.xattrs.update_all(number, state.attributes(number).change, values)
        raise AssertionError(f"still wanted: {wanted}")


def any_request(chance, state):
    """Return a random request, usually on an existing object."""
    inodes = [inode.number for inode in state.tables.inodes.all()]
    directories = [one.number for one in state.tables.inodes.all() if one.kind is Kind.DIRECTORY]
    inode, parent, new_parent = (
        chance.choice(inodes),
        chance.choice(directories),
        chance.choice(directories),
    )
    name, new_name = chance.choice(NAMES), chance.choice(NAMES)
    requests = [
        lambda: meta.Lookup(parent, name),
        lambda: meta.Lookup(parent, name),
        lambda: meta.GetAttributes(inode),
        lambda: Confirm([inode, parent]),
        lambda: meta.ReadDirectory(parent, 0, chance.choice([1, 100])),
        lambda: meta.Create(parent, name, Kind.FILE, 0o644, 0, 0, 0, chance.random() < 0.5, False),
        lambda: meta.MakeDirectory(parent, name, 0o755, 0, 0),
        lambda: meta.MakeSymlink(parent, name, b"to " + new_name, 0, 0),
        lambda: meta.Link(inode, parent, name),
        lambda: meta.Unlink(parent, name),
        lambda: meta.RemoveDirectory(parent, name),
        lambda: meta.Rename(parent, name, new_parent, new_name, chance.choice([0, 0, 1, 2, 4])),
        lambda: meta.Rename(parent, name, parent, new_name, chance.choice([0, 0, 1, 2, 4])),
        lambda: meta.SetAttributes(inode, mode=chance.choice([0o600, 0o644])),
        lambda: meta.SetXattr(inode, chance.choice(XATTRS), name, 0),
        lambda: meta.RemoveXattr(inode, chance.choice(XATTRS)),
    ]
    return chance.choice(requests)()


def differences(tree, state):
    """Return the cached items that claim to be current but differ from the servers' state."""
    found = []
    for known in tree.tables.inodes.all():
        there, number = state.tables.inodes.get(known.number), known.number
        if there is None or there.change != known.change:
            continue
        both = {"attributes": (known.attributes(), there.attributes())}
        if known.xattrs and not tree.lacks(known):
            both["xattrs"] = [dict(one.tables.xattrs.of(number)) for one in (tree.state, state)]
        if known.kind is Kind.DIRECTORY and tree.is_listed(known):
            truth = [(one.name, one.inode) for one in state.tables.names.listing(number, 0)]
            both["names"] = tree.names(number), truth
        if known.kind is Kind.SYMLINK and tree.has_target(number):
            both["target"] = [one.read_link(number) for one in (tree.state, state)]
        found += [(number, what, *pair) for what, pair in both.items() if pair[0] != pair[1]]
    return found


def check_index(tree):
    """Assert that the redundant indexes agree."""
    for directory, name, dentry in tree.tables.names.all():
        listed = dict(tree.names(directory))
        assert listed[name] == dentry.inode
        assert tree.kv.get(keys.paired(b"R", dentry.inode, directory) + name) is not None
    assert len([*tree.tables.kv.scan(LISTING)]) == len([*tree.tables.names.all()])
    check_derived_records(tree)


@pytest.mark.parametrize("late", [0, 3])
@pytest.mark.parametrize("seed", range(deep(20)))
def test_entries_considered_current_match_the_servers(seed, late):
    chance, servers = random.Random(seed), Servers()
    client = Client(servers, late, seed)
    client.ask(meta.GetAttributes(ROOT))
    for step in range(150):
        request = any_request(chance, servers.state)
        if chance.random() < 0.3:  # by another client
            try:
                servers.answer(request)
            except TideError:
                continue
        else:
            client.ask(request)
        if not client.queue:
            assert differences(client.tree, servers.state) == [], (step, request)
        check_index(client.tree)
        if chance.random() < 0.02:
            client.get_wanted()
            assert differences(client.tree, servers.state) == [], (step, request)
        if chance.random() < 0.05:
            client.parts.eviction.drop_nameless(100)
            servers.change(Reap(servers.state.orphans()))
    client.get_wanted()
    while client.parts.eviction.drop_nameless(100):
        pass
    check_reachable(client.tree)


@pytest.mark.parametrize("news", ["listing", "attributes", "listing, then its last change is sent"])
def test_an_unsent_change_retains_the_path_that_another_client_removes(news):
    servers, changed = Servers(), set()
    client = Client(servers, changed=changed)
    tree = client.tree
    client.ask(meta.GetAttributes(ROOT))
    outer = client.ask(meta.MakeDirectory(ROOT, b"a", 0o755, 0, 0)).attributes.inode
    inner = client.ask(meta.MakeDirectory(outer, b"b", 0o755, 0, 0)).attributes.inode
    changed.add(file := client.ask(create(b"c", inner)).attributes.inode)
    servers.change(meta.Unlink(inner, b"c"))
    servers.change(meta.RemoveDirectory(outer, b"b"))
    servers.change(meta.RemoveDirectory(ROOT, b"a"))
    if news == "attributes":
        client.ask(Confirm([inner, outer]))
    else:
        client.list(ROOT)
    if news.endswith("sent"):
        client.parts.merger.adopt(tree.inode(outer).attributes())
    while client.parts.eviction.drop_nameless(1):
        pass
    assert (tree.names(ROOT), tree.path(file)) == ([], "/a/b/c")
    changed.clear()
    while client.parts.eviction.drop_nameless(1):
        pass
    assert [tree.inode(one) for one in (outer, inner, file)] == [None] * 3


def create(name, parent=ROOT):
    return meta.Create(parent, name, Kind.FILE, 0o644, 0, 0, 0, True, False)


@pytest.mark.parametrize(
    "own", [create(b"c"), meta.Unlink(ROOT, b"a"), meta.Rename(ROOT, b"b", ROOT, b"a", 0)]
)
@pytest.mark.parametrize(
    ("others", "newer"),
    [
        ([], [meta.GetAttributes(ROOT)]),
        ([], [meta.Lookup(ROOT, b"d")]),
        (
            [meta.Rename(ROOT, b"e", ROOT, b"a", 0), meta.Rename(ROOT, b"f", ROOT, b"c", 0)],
            [meta.Lookup(ROOT, b"a"), meta.Lookup(ROOT, b"c")],
        ),
        (
            [meta.Rename(ROOT, b"e", ROOT, b"a", 0), meta.Rename(ROOT, b"f", ROOT, b"c", 0)],
            [meta.ReadDirectory(ROOT, 0, 100), create(b"g"), None, meta.GetAttributes(ROOT)],
        ),
    ],
)
def test_an_own_change_shows_although_a_newer_reply_overtakes_it(own, others, newer):
    """None: another client changes the directory once more."""
    servers = Servers()
    client = Client(servers)
    for name in (b"a", b"b", b"e", b"f"):
        servers.change(create(name))
    client.list(ROOT)
    reply = servers.change(own)
    for request in (create(b"d"), *others):
        servers.change(request)
    for request in newer:
        client.ask(request) if request else servers.change(create(b"h"))
    client.replies.learn(own, reply)
    names, resolve = (b"a", b"b", b"c"), servers.state.tables.names.resolve
    assert [client.tree.find(ROOT, one) for one in names] == [resolve(ROOT, one) for one in names]
    assert differences(client.tree, servers.state) == []


def test_an_own_removal_settles_a_name_whose_inode_was_seen_without_links():
    servers = Servers()
    client = Client(servers)
    inode = client.ask(create(b"a")).attributes.inode
    client.ask(create(b"b"))
    client.list(ROOT)
    reply = servers.change(removal := meta.Unlink(ROOT, b"a"))
    client.replies.learn(meta.GetAttributes(inode), meta.Node(reply.attributes))
    assert client.tree.is_unknown(ROOT, b"a")
    client.replies.learn(removal, reply)
    assert client.tree.can_list(ROOT)


def test_a_delayed_reply_about_a_replaced_inode_leaves_its_name_unknown():
    servers = Servers()
    client = Client(servers)
    client.list(ROOT)
    reply = servers.change(own := create(b"a"))
    servers.change(create(b"b"))
    renamed = servers.change(meta.Rename(ROOT, b"b", ROOT, b"a", 0))
    client.ask(meta.GetAttributes(ROOT))
    client.replies.learn(meta.GetAttributes(reply.attributes.inode), meta.Node(renamed.displaced))
    client.replies.learn(own, reply)
    assert client.tree.is_unknown(ROOT, b"a")
    client.ask(meta.Lookup(ROOT, b"a"))
    assert client.tree.can_list(ROOT)


def test_an_outdated_reply_removes_no_name():
    """A directory may adopt attributes that the servers sent before an entry was created in it."""
    servers = Servers()
    client = Client(servers)
    before = client.ask(meta.GetAttributes(ROOT)).attributes
    client.ask(meta.Create(ROOT, b"a", Kind.FILE, 0o644, 0, 0, 0, True, False))
    client.parts.merger.adopt(before)
    assert client.tree.find(ROOT, b"a")
    assert client.tree.inode(ROOT).size == 1
    assert client.tree.find(ROOT, b"b") == 0
    client.get_wanted()
    assert differences(client.tree, servers.state) == []


def check_reachable(tree):
    """Assert that no record of an inode without a name remains."""
    named = {ROOT} | {dentry.inode for _, _, dentry in tree.tables.names.all()}
    left = {inode.number for inode in tree.tables.inodes.all()} - named
    assert left == set()
    assert tree.count == sum(1 for _ in tree.tables.inodes.all())
    for key, _ in tree.kv.scan(b""):
        if key[:1] not in (keys.TOTALS,):
            assert keys.first_number(key) in named, key
