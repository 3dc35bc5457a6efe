"""An optimised offline log produces the same tree as a log with every change."""

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace
from tidefs.client.coda.tree.records import FIRST_LOCAL_INODE, request_of
from tidefs.client.modlog.log import renumbered
from tidefs.fs.attributes import Kind
from tidefs.fs.ids import ROOT
from tidefs.fs.messages import meta
from tidefs.fs.messages.base import to_wire
from tidefs.fs.messages.modlog import CREATING_CHANGES, BatchedChange, BeginLog, Reintegrate
from tidefs.metaserver.state.check.invariants import check
from tidefs.tests.client.conftest import FakeCluster
from tidefs.tests.client.disconnected.offline import Offline, copied, tree_of
from tidefs.tests.depth import deep

NAMES = [b"a", b"b", b"c"]
REPLACEMENTS = int(meta.RenameFlags.EXCHANGE)


def new_cluster():
    """Servers with files ``a`` and ``b``, and a directory ``c`` with file ``a``."""
    cluster = FakeCluster()
    directory = cluster.apply(meta.MakeDirectory(ROOT, b"c", 0o755, 1, 2)).attributes.inode
    for parent, name, mode in ((ROOT, b"a", 0o644), (ROOT, b"b", 0o600), (directory, b"a", 0o640)):
        made = cluster.apply(meta.Create(parent, name, Kind.FILE, mode, 1, 2, 0, True, False))
        cluster.apply(meta.Publish(made.attributes.inode, 0, 3, 5, 0), b"old")
    return cluster


class Sent:
    """Servers that receive an offline log one change at a time."""

    def __init__(self, machine):
        self.cluster = new_cluster()
        self.machine = machine
        self.begun = self.cluster.apply(BeginLog(0), session=self.cluster.open_session())
        self.numbers = {}
        self.batch = 0

    def send_all(self):
        for _, change in list(self.machine.log.all()):
            self.send(change)
        assert check(self.cluster.state) == []
        return tree_of(self.cluster.state, self.cluster.content)

    def send(self, change):
        request = request_of(change)
        payload = b""
        if isinstance(request, CREATING_CHANGES):
            self.numbers[change.made] = self.begun.first + len(self.numbers)
        if isinstance(request, meta.Publish):
            if not self.machine.tree.inode(request.inode).links:
                return  # the file's data has been deleted
            payload = self.machine.bytes[request.inode]
            request = meta.Publish(request.inode, 0, len(payload), request.mtime_ns, 0)
        request = renumbered(request, lambda inode: self.numbers.get(inode, inode))
        if isinstance(request, meta.Create):
            request = replace(request, exclusive=True)
        elif isinstance(request, meta.Rename) and not change.displaced:
            request = replace(request, flags=request.flags | meta.RenameFlags.NOREPLACE)
        inode = self.numbers.get(change.made or change.target, change.target)
        made = BatchedChange(
            request.METHOD, list(to_wire(request)), change.time_ns, len(payload), inode
        )
        if isinstance(request, meta.SetXattr | meta.RemoveXattr):
            self.cluster.clock_ns = change.time_ns
            self.cluster.apply(copied(meta.SetXattr(made.fields[0], *made.fields[1:])))
            return
        self.batch += 1
        reply = self.cluster.apply(Reintegrate(self.begun.log, self.batch, [made]), payload)
        assert reply.refused == [], (request, change)


class Program:
    """Runs the same operations on several machines."""

    def __init__(self, *machines):
        self.machines = machines

    def do(self, request):
        replies = [machine.do(request) for machine in self.machines]
        assert all(reply == replies[0] for reply in replies), "what is seen here does not depend"
        return replies[0]

    def directories(self):
        machine = self.machines[0]
        known = machine.tree.tables.inodes.all()
        return [one.number for one in known if one.kind is Kind.DIRECTORY and one.links]

    def step(self, kind, first, second, value):
        """Run one system call on the entries that the numbers select."""
        directories = self.directories()
        parent = directories[first % len(directories)]
        name = NAMES[first // 7 % len(NAMES)]
        other, new_name = directories[second % len(directories)], NAMES[second // 7 % len(NAMES)]
        found = self.machines[0].tree.find(parent, name)
        steps = {
            "create": lambda: self.do(
                meta.Create(parent, name, Kind.FILE, 0o600 | value, 1, 2, 0, True, False)
            ),
            "mkdir": lambda: self.do(meta.MakeDirectory(parent, name, 0o700 | value, 1, 2)),
            "symlink": lambda: self.do(meta.MakeSymlink(parent, name, b"to", 1, 2)),
            "unlink": lambda: self.do(meta.Unlink(parent, name)),
            "rmdir": lambda: self.do(meta.RemoveDirectory(parent, name)),
            "rename": lambda: self.do(meta.Rename(parent, name, other, new_name, 0)),
            "exchange": lambda: self.do(meta.Rename(parent, name, other, new_name, REPLACEMENTS)),
        }
        if kind in steps:
            steps[kind]()
        elif found:
            self.on_inode(kind, found, other, new_name, value)

    def on_inode(self, kind, inode, other, new_name, value):
        is_file = self.machines[0].tree.inode(inode).kind is Kind.FILE
        if kind == "link":
            self.do(meta.Link(inode, other, new_name))
        elif kind == "chmod":
            self.do(meta.SetAttributes(inode, mode=0o4000 | value))
        elif kind == "chown":
            self.do(meta.SetAttributes(inode, uid=value))
        elif kind == "utime":
            self.do(meta.SetAttributes(inode, atime_ns=value, mtime_ns=value + 1))
        elif kind == "touch":
            self.do(meta.SetAttributes(inode, mtime_now=True))
        elif kind == "write" and is_file:
            for machine in self.machines:
                machine.write(inode, b"%d" % value * 3)


KINDS = [
    "create",
    "create",
    "write",
    "write",
    "unlink",
    "unlink",
    "rename",
    "rename",
    "mkdir",
    "symlink",
    "rmdir",
    "exchange",
    "link",
    "chmod",
    "chown",
    "utime",
    "touch",
]
STEPS = st.tuples(
    st.sampled_from(KINDS), st.integers(0, 100), st.integers(0, 100), st.integers(0, 0o77)
)


@settings(max_examples=deep(60))
@given(st.lists(STEPS, max_size=25))
def test_both_logs_end_in_the_same_tree(steps):
    state = new_cluster().state
    short, whole = Offline(state), Offline(state, optimises=False)
    program = Program(short, whole)
    for step in steps:
        program.step(*step)
    assert len(short.log) <= len(whole.log) + 2 * len(program.directories())
    assert Sent(short).send_all() == Sent(whole).send_all()


def test_long_random_work():
    """Compare both logs on long runs, in which many more changes can be merged."""
    for seed in range(deep(4)):
        draw = random.Random(seed)
        state = new_cluster().state
        short, whole = Offline(state), Offline(state, optimises=False)
        program = Program(short, whole)
        for _ in range(200):
            numbers = draw.randrange(101), draw.randrange(101), draw.randrange(0o100)
            program.step(draw.choice(KINDS), *numbers)
        assert Sent(short).send_all() == Sent(whole).send_all(), seed


@pytest.fixture
def machine():
    return Offline(new_cluster().state)


def create(machine, name, parent=ROOT):
    made = machine.do(meta.Create(parent, name, Kind.FILE, 0o644, 1, 2, 0, True, False))
    return made.attributes.inode


def test_a_created_and_removed_file_leaves_only_a_directory_time_update(machine):
    for _ in range(10):
        machine.write(create(machine, b"new"), b"bytes")
        machine.do(meta.Rename(ROOT, b"new", ROOT, b"newer", 0))
        machine.do(meta.Unlink(ROOT, b"newer"))
    assert machine.changes() == ["SetAttributes"]


def test_bytes_are_sent_once(machine):
    inode = create(machine, b"new")
    for count in range(10):
        machine.write(inode, b"x" * count)
        machine.do(meta.SetAttributes(inode, mtime_ns=count))
    assert machine.changes() == ["Create", "Publish"]
    assert request_of(machine.log.change(2)) == meta.Publish(inode, 0, 9, 9, 0)


def test_a_file_is_replaced_atomically_on_the_servers_too(machine):
    """An editor saves repeatedly; the name must exist at all times."""
    for _ in range(5):
        machine.write(create(machine, b"a.new"), b"bytes")
        machine.do(meta.Rename(ROOT, b"a.new", ROOT, b"a", 0))
    assert machine.changes() == ["Create", "Publish", "Rename"]


def test_permissions_are_never_granted_earlier(machine):
    inode = machine.tree.find(ROOT, b"a")
    machine.do(meta.SetAttributes(inode, mode=0o600))
    machine.do(meta.Rename(ROOT, b"a", machine.tree.find(ROOT, b"c"), b"hidden", 0))
    machine.do(meta.SetAttributes(inode, mode=0o400))
    assert machine.changes() == ["SetAttributes", "Rename"]
    machine.do(meta.SetAttributes(inode, mode=0o644))
    assert machine.changes() == ["SetAttributes", "Rename", "SetAttributes"]


def test_changes_in_flight_are_not_optimised_away(machine):
    inode = create(machine, b"new")
    machine.write(inode, b"1")
    machine.parts.send_progress.freeze([1, 2])
    machine.write(inode, b"2")
    machine.do(meta.Unlink(ROOT, b"new"))
    assert machine.changes() == ["Create", "Publish", "Unlink"]


def test_moves_back_and_forth_do_not_add_up(machine):
    for _ in range(10):
        machine.do(meta.Rename(ROOT, b"a", ROOT, b"x", 0))
        machine.do(meta.Rename(ROOT, b"x", ROOT, b"y", 0))
        machine.do(meta.Rename(ROOT, b"y", ROOT, b"a", 0))
    assert len(machine.log) == 2


def same_as_whole(*requests):
    """Assert that both logs produce the same tree; return the machine with the optimised log."""
    state = new_cluster().state
    short, whole = Offline(state), Offline(state, optimises=False)
    for request in requests:
        Program(short, whole).do(request)
    assert Sent(short).send_all() == Sent(whole).send_all()
    return short


def test_a_replaced_file_stays_deleted_when_its_replacement_is_removed():
    machine = same_as_whole(
        meta.Create(ROOT, b"new", Kind.FILE, 0o644, 1, 2, 0, True, False),
        meta.Rename(ROOT, b"new", ROOT, b"a", 0),
        meta.Rename(ROOT, b"a", ROOT, b"x", 0),
        meta.Unlink(ROOT, b"x"),
    )
    assert "Unlink" in machine.changes()


def test_two_names_of_a_file_are_renamed_independently():
    same_as_whole(
        meta.Create(ROOT, b"one", Kind.FILE, 0o644, 1, 2, 0, True, False),
        meta.Link(FIRST_LOCAL_INODE, ROOT, b"two"),
        meta.Rename(ROOT, b"one", ROOT, b"first", 0),
        meta.Rename(ROOT, b"two", ROOT, b"second", 0),
    )


def test_a_directory_is_not_moved_into_itself():
    """The destination leaves the directory's subtree only after the directory's first rename."""
    first = FIRST_LOCAL_INODE
    names = (b"top", b"moved", b"between", b"inner", b"place", b"other")
    parents = (ROOT, first, first + 1, first + 2, first + 3, ROOT)
    made = [
        meta.MakeDirectory(parent, name, 0o755, 1, 2)
        for parent, name in zip(parents, names, strict=True)
    ]
    same_as_whole(
        *made,
        meta.Rename(first, b"moved", first, b"again", 0),
        meta.Rename(first + 2, b"inner", first + 5, b"inner", 0),
        meta.Rename(first, b"again", first + 4, b"moved", 0),
    )
