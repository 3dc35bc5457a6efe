"""The change feed in the state machine: which events are recorded, and who sees them."""

import random

import pytest
from tidefs.fs.acl import ACCESS, AclEntry, Tag, encode
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import FEED_PAGE_STEPS_MAX
from tidefs.fs.messages import meta, modlog, volumes
from tidefs.fs.messages.access import Access
from tidefs.fs.messages.base import to_wire
from tidefs.fs.messages.feed import ReportCloses
from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.messages.replace import Replace
from tidefs.fs.messages.snapshots import SetTrash
from tidefs.fs.messages.trash import Restore, RestoreEntries
from tidefs.fs.replicated_limits import FEED_TRIMMED_AT_ONCE
from tidefs.fs.snapshot_inodes import TRASH_NAME
from tidefs.metaserver.state import entries, keys
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.feed import pages
from tidefs.metaserver.state.feed.pages import Position, cursor_text
from tidefs.metaserver.state.feed.recording import SUBJECTS
from tidefs.metaserver.state.feed.view import Watcher
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.state.new_history import Founding, begin_new_history
from tidefs.metaserver.state.operations.registry import OPERATIONS
from tidefs.metaserver.state.read_requests import READS
from tidefs.tests import tiers
from tidefs.tests.metaserver.feed_replay import Replay
from tidefs.tests.metaserver.state.watching import ANNA, ROOT_USER, Watch, line, volume

EXCHANGE, WHITEOUT = meta.RenameFlags.EXCHANGE, meta.RenameFlags.WHITEOUT
FEED_PREFIXES = (keys.FEED, keys.FEED_EVENT, keys.FEED_DIRECTORY, keys.FEED_ENTRY)


def write(cluster, inode):
    cluster.do(meta.Commit(inode, 1, None, [meta.Patch(0, 1)], [], 0, False), b"x")


def look_up(cluster, directory, name):
    return READS[meta.Lookup](cluster.state, meta.Lookup(directory, name)).message.attributes.inode


def stored(cluster):
    return [key for key, _ in cluster.everything() if key[:1] in FEED_PREFIXES]


# --- which entries give events


WITH_EVENTS = {
    "Create",
    "MakeDirectory",
    "MakeSymlink",
    "Link",
    "Unlink",
    "RemoveDirectory",
    "Rename",
    "Replace",
    "Restore",
    "RestoreEntries",
    "Reconnect",
    "Reintegrate",
    "ReportCloses",
    "CreateVolume",
    "MountVolume",
    "RemoveVolume",
    "CorrectRecords",
    "LinkVolume",
    "NoteReport",
    "FollowMove",
    "RepeatMove",
    *(kind.__name__ for kind in SUBJECTS),
}
WITHOUT_EVENTS = {
    "AddPerson",
    "SetGroups",
    "RemovePerson",
    "SetLimits",
    "SetContact",
    "BeginMove",
    "AbortMove",
    "JoinMove",
    "ReopenVolume",
    "SetRole",
    "NoteCopies",
    "NoteReadings",
    "CreateUnnamed",
    "Reap",
    "EmptyBin",
    "PurgeEntries",
    "PurgeHour",
    "SetTrash",
    "CreateSnapshot",
    "RemoveSnapshot",
    "SetSchedule",
    "SetLock",
    "Unlock",
    "Withdraw",
    "ReserveHandles",
    "GrantChunk",
    "CutTail",
    "CopyOnWrite",
    "BeginLog",
    "ResumeJournal",
    "AddWriter",
    "SetQuota",
    "ReserveBudgets",
    "ReleaseBudgets",
    "KeepFeed",
    "TrimFeed",
    "NameTerm",
    "PinChunks",
    "EndPins",
    "SilenceSession",
    "InheritSession",
    "RevokeLocks",
    "EndProtection",
    "OpenTail",
    "GrantOutOfOrder",
    "FormatCluster",
    "Noop",
    "StartSession",
    "EndSession",
    "SetSessionLease",
    "Upgrade",
    "Migrate",
    "PropagateSizes",
    "CorrectCounts",
    "CorrectUsage",
    "RaiseNumbers",
    "AdmitServer",
    "SetMembers",
    "DrainServers",
    "ForgetServers",
    "SetWindows",
    "NoteGeneration",
    "ChooseReplicaCount",
    "ChooseStorageClass",
    "ChangeLabels",
    "MarkCold",
    "BeginStripe",
    "SealStripe",
    "MovePart",
    "NoteTrimmed",
    "EndStripe",
    "RaiseReplicaCount",
    "SetGoal",
    "NoteBackup",
    "EndHold",
    "AddAccess",
    "RemoveAccess",
    "SecureCluster",
    "UseToken",
    "RepeatRevocations",
    "ConfirmVolumes",
    "RecordKey",
    "BeginReplacement",
    "AdvanceReplacement",
    "ForceReplacement",
}
"""These change neither the names nor the visible content or attributes of a live file."""


def test_every_log_entry_is_classified():
    """A new entry that changes content or attributes needs a row in ``SUBJECTS``."""
    assert not WITH_EVENTS & WITHOUT_EVENTS
    assert {row.request.__name__ for row in OPERATIONS.values()} == WITH_EVENTS | WITHOUT_EVENTS


def test_a_volume_without_a_watcher_records_nothing(cluster):
    write(cluster, cluster.file())
    assert stored(cluster) == []
    watch = Watch(cluster, volume(cluster))
    before = stored(cluster)
    write(cluster, cluster.file(b"second"))
    assert (stored(cluster), cluster.effects, watch.lines()) == (before, [], [])


@pytest.mark.parametrize(
    ("build", "kinds"),
    [
        (lambda file: meta.Commit(file, 9, None, [], [], 0, False), ["modify"]),
        (lambda file: meta.Publish(file, 0, 5, None, 0), ["modify"]),
        (lambda file: meta.Punch(file, 0, 5, 9), ["modify"]),
        (lambda file: meta.SetAttributes(file, size=0, mtime_now=True), ["modify"]),
        (lambda file: meta.SetAttributes(file, size=3, mode=0o600), ["modify", "attrib"]),
        (lambda file: meta.SetAttributes(file, uid=5), ["attrib"]),
        (lambda file: meta.SetAttributes(file, atime_now=True, mtime_now=True), ["attrib"]),
        (lambda file: meta.SetAttributes(file, atime_ns=5), []),
        (lambda file: meta.NoteReadings([meta.AtimeUpdate(file, 2, 1 << 60)]), []),
        (lambda file: meta.SetXattr(file, b"user.b", b"1", 0), ["attrib"]),
        (lambda file: meta.RemoveXattr(file, b"user.a"), ["attrib"]),
        (lambda file: meta.RemoveXattr(file, ACCESS), []),
        (lambda file: ReportCloses([file, 1, 999]), ["close-write"]),
    ],
)
def test_a_change_of_a_file_is_reported_under_each_name(cluster, build, kinds):
    file, directory = cluster.file(), cluster.directory()
    cluster.do(meta.SetXattr(file, b"user.a", b"1", 0))
    cluster.do(meta.Link(file, directory, b"link"))
    everything, inner = Watch(cluster), Watch(cluster, directory)
    cluster.do(build(file))
    assert everything.lines() == [
        f"{kind} {path}" for kind in kinds for path in ("file", "dir/link")
    ]
    assert inner.lines() == [f"{kind} link" for kind in kinds]


def test_the_writes_of_a_lost_client_are_reported(cluster):
    file, handle = cluster.file(), cluster.do(entries.ReserveHandles(1)).first
    cluster.do(meta.Commit(file, 9, None, [], [meta.NewChunk(0, handle, 1)], 1, True))
    watch = Watch(cluster)
    cluster.do(entries.DoubtChunks([handle]))
    assert watch.lines() == ["modify file"]


def test_a_file_has_no_events_until_it_has_a_name(cluster):
    old, watch = cluster.file(), Watch(cluster)
    new = cluster.do(meta.CreateUnnamed(1, 0o644, 0, 0, 0, True)).attributes.inode
    write(cluster, new)
    cluster.do(Replace(new, 1, b"file", 0, 0))
    write(cluster, old)
    (event,) = watch.events()
    assert (line(event), event.inode, event.replaced) == ("create file", new, old)


def test_a_batch_has_its_closes_in_order(cluster):
    session, watch = cluster.session(), Watch(cluster)
    log = cluster.apply(modlog.BeginLog(0), session=session, sequence=1)
    first, second = log.first, log.first + 1
    steps = [
        (meta.Create(1, b"a", Kind.FILE, 0o644, 0, 0, 0, True, False), first),
        (meta.Publish(first, 0, 5, None, 0), 0),
        (meta.Rename(1, b"a", 1, b"b", 0), 0),
        (meta.Create(1, b"c", Kind.FILE, 0o644, 0, 0, 0, True, False), second),
        (meta.Publish(second, 0, 5, None, 77), 0),  # refused, so the file is incomplete
    ]
    changes = [
        modlog.BatchedChange(one.METHOD, list(to_wire(one)), 1, 0, new) for one, new in steps
    ]
    closes = [modlog.BatchedClose(*one) for one in ((2, first), (5, second), (5, first))]
    for sequence in (2, 3):  # the repetition gives no events
        batch = modlog.Reintegrate(log.log, 1, changes, closes=closes)
        cluster.apply(batch, session=session, sequence=sequence)
    events = watch.events()
    assert {event.session for event in events} == {session}
    assert [line(event) for event in events] == [
        "create a",
        "modify a",
        "close-write a",
        "move a b",
        "create c",
        "close-write b",
    ]


def test_deletion_into_the_trash_and_restoration(cluster):
    cluster.do(SetTrash(1, 3_600))
    directory = cluster.directory()
    file, watch = cluster.file(parent=directory), Watch(cluster)
    cluster.do(meta.Unlink(directory, b"file"))
    cluster.do(meta.RemoveDirectory(1, b"dir"))
    cluster.do(entries.Reap([file, directory]))
    trash = meta.ReadDirectory(look_up(cluster, 1, TRASH_NAME), 0, 9)
    hour = READS[meta.ReadDirectory](cluster.state, trash).message.entries[0].attributes.inode
    cluster.do(RestoreEntries(cluster.do(Restore(hour, b"dir", 1, b"back", 0)).source, 0))
    assert watch.lines() == ["delete dir/file", "delete dir", "create back", "create back/file"]


def test_a_nested_volume_is_a_name_without_contents(cluster):
    directory, watch = cluster.directory(), Watch(cluster)
    root = volume(cluster)
    inner = Watch(cluster, root)
    cluster.file(parent=root)
    cluster.do(volumes.SetVolume(root, volumes.Settings(mode="nfs")))
    cluster.do(volumes.MountVolume(root, directory, b"there"))
    assert inner.lines() == ["create file", "attrib ."]
    cluster.do(meta.Unlink(root, b"file"))
    cluster.do(volumes.RemoveVolume(root, False))
    assert watch.lines() == ["create other", "move other dir/there", "delete dir/there"]
    inner.cursor = inner.page().cursor
    assert inner.error().code is Code.STALE_HANDLE
    cluster.do(entries.Reap([root, root + 1]))
    cluster.do(entries.TrimFeed(root, 0))
    assert [*cluster.state.tables.feeds.records] == [1]


def test_repairs_give_events_or_expire_the_cursors(cluster):
    directory = cluster.directory()
    file, kv = cluster.file(parent=directory), cluster.state.tables.kv
    watch, key = Watch(cluster), keys.numbered(keys.INODE, file)
    cluster.do(entries.Reconnect(file, kv.get(key), directory, b"file"))
    assert watch.lines() == ["create lost+found", f"move dir/file lost+found/inode-{file}"]
    before = kv.get(key)
    cluster.do(meta.SetAttributes(file, mode=0o600))
    cluster.do(entries.CorrectRecords([entries.RecordChange(key, kv.get(key), before)]))
    assert watch.error().code is Code.CURSOR_EXPIRED


# --- replay


def tree_below(cluster, directory, prefix=b""):
    found = {}
    for entry in cluster.state.tables.names.listing(directory, 0):
        found[prefix + entry.name] = entry.inode
        found |= tree_below(cluster, entry.inode, prefix + entry.name + b"/")
    return found


def random_change(chance, cluster, top):
    inodes = [cluster.state.tables.inodes.get(one) for one in tree_below(cluster, 1).values()]
    directories = [1, *(one.number for one in inodes if one.kind is Kind.DIRECTORY)]
    inside = {top, *tree_below(cluster, top).values()}
    sides = [[one for one in directories if (one in inside) == side] for side in (True, False)]
    here, there = ((chance.choice(chance.choice(sides)), chance.choice([b"a", b"b"])) for _ in "12")
    inode = chance.choice(inodes).number
    return chance.choice(
        [
            *[meta.MakeDirectory(*here, 0o755, 0, 0)] * 2,
            meta.Create(*here, Kind.FILE, 0o644, 0, 0, 0, True, False),
            meta.Link(inode, *here),
            meta.Unlink(*here),
            meta.RemoveDirectory(*here),
            *(
                meta.Rename(*here, *there, flags)
                for flags in (0, 0, 0, EXCHANGE, EXCHANGE, WHITEOUT)
            ),
            meta.SetAttributes(inode, mode=chance.choice([0o755, 0o700])),
            entries.Reap(list(cluster.state.tables.inodes.orphans())),
        ]
    )


@pytest.mark.full
@pytest.mark.parametrize("seed", tiers.seeds(24, quick=6))
def test_replay_rebuilds_the_watched_tree(seed, cluster, monkeypatch):
    """All events are read at the end, so each must be resolved in the tree of its own time."""
    chance = random.Random(seed)
    monkeypatch.setattr(pages, "FEED_PAGE_STEPS_MAX", chance.choice([1, 7, 500]))
    monkeypatch.setattr(cluster, "_compare_with_precheck", lambda entry: None)
    session, above = cluster.session(), cluster.directory(b"a")
    cluster.directory(b"c", cluster.directory(b"b"))
    top = cluster.directory(b"watched", above)
    watch, flat = Watch(cluster, top), Watch(cluster, top, recursive=False)
    trees = {}
    for sequence in range(1, 400):
        change = random_change(chance, cluster, top)
        if isinstance(change, entries.Reap):
            cluster.do(change)
        else:
            cluster.apply(change, session=session, sequence=sequence)
        trees[cluster.now] = tree_below(cluster, top)

    start, events, replay = watch.cursor, watch.events(), Replay()
    for event, following in zip(events, [*events[1:], None], strict=True):
        replay.apply(event)
        if following is None or following.time_ns != event.time_ns:
            assert replay.inodes == trees[event.time_ns]
    assert replay.inodes == trees[cluster.now]
    assert any(event.is_implied and event.path for event in events)

    names = Replay().apply_all(flat.events()).inodes
    assert names == {path: inode for path, inode in replay.inodes.items() if b"/" not in path}
    for at in chance.sample(range(len(events)), 3):
        watch.cursor = events[at].cursor
        assert watch.events() == events[at + 1 :]

    cluster.state = State(cluster.state.tables.kv)  # as after a restart
    watch.cursor = start
    assert watch.events() == events


def test_the_watch_follows_its_directory_and_ends_with_it(cluster):
    directory = cluster.directory()
    watch = Watch(cluster, directory)
    cluster.do(meta.Rename(1, b"dir", 1, b"new", 0))
    file = cluster.file(parent=directory)
    cluster.do(meta.Unlink(directory, b"file"))
    cluster.do(meta.RemoveDirectory(1, b"new"))
    cluster.do(entries.Reap([directory, file]))
    page = watch.page()
    assert [*map(line, page.events)] == ["move .", "create file", "delete file", "delete ."]
    assert watch.error(page.cursor).code is Code.STALE_HANDLE
    assert watch.error(page.cursor).detail == "the watched directory was removed"


def test_a_page_is_bounded_although_it_shows_nothing(cluster, monkeypatch):
    monkeypatch.setattr(cluster, "_compare_with_precheck", lambda entry: None)
    session, watch = cluster.session(), Watch(cluster, cluster.directory())
    closes = ReportCloses([cluster.file()] * 200)
    for sequence in range(1, 2 + FEED_PAGE_STEPS_MAX // 200):
        cluster.apply(closes, session=session, sequence=sequence)
    page = watch.page()
    assert (page.events, page.end) == ([], False)
    assert watch.page(page.cursor).end


# --- permissions


@pytest.mark.parametrize(
    "who", [{"user": ANNA}, {"access": Access(5, "laptop", uid=1000, groups=[1000])}], ids=str
)
def test_a_watcher_sees_what_it_could_list_then_and_can_list_now(cluster, who):
    closed, later = cluster.directory(b"closed", mode=0o711), cluster.directory(b"later")
    inner, listed = cluster.directory(b"inner", closed), cluster.directory(b"acl", mode=0o700)
    tags = (
        (Tag.USER_OBJ, 7),
        (Tag.USER, 5, 1000),
        (Tag.GROUP_OBJ, 0),
        (Tag.MASK, 5),
        (Tag.OTHER, 0),
    )
    cluster.do(meta.SetXattr(listed, ACCESS, encode(tuple(AclEntry(*one) for one in tags)), 0))
    watch, below = Watch(cluster, **who), Watch(cluster, inner, **who)
    for directory in (closed, inner, later, listed):
        cluster.file(b"secret", directory)
    cluster.do(meta.SetAttributes(later, mode=0o700))
    cluster.do(meta.Rename(closed, b"secret", 1, b"public", 0))
    assert watch.lines() == ["create acl/secret", "attrib later", "create public"]
    assert below.lines() == ["create secret"]

    cluster.file(b"gone", closed)
    cluster.do(meta.Unlink(closed, b"gone"))
    cluster.do(meta.SetAttributes(closed, mode=0o755))
    assert watch.lines() == ["attrib closed", "create closed/inner", "create closed/inner/secret"]
    cluster.do(meta.SetAttributes(inner, mode=0o700))
    assert below.error().code is Code.ACCESS_DENIED


def test_a_limited_machine_learns_nothing_from_outside_its_limits(cluster):
    home, other = cluster.directory(b"home"), volume(cluster)
    outside, start = cluster.directory(b"outside"), Watch(cluster).cursor
    cluster.file(b"gone", outside)
    cluster.do(meta.Unlink(outside, b"gone"))
    for access in (Access(5, "subtree", volume=-home), Access(6, "volume", volume=other)):
        for directory in (1, outside, 999):
            with pytest.raises(TideError) as raised:
                pages.read_page(cluster.state, Watcher(directory, True, ROOT_USER, access), start)
            assert (raised.value.code, raised.value.detail) == (Code.STALE_HANDLE, pages.REMOVED)

    cluster.do(meta.Rename(1, b"outside", home, b"inside", 0))
    cluster.file(b"new", outside)
    watch = Watch(cluster, outside, access=Access(5, "subtree", volume=-home))
    watch.cursor = start
    assert watch.lines() == ["create new"]


# --- cursors and retention


def test_unusable_cursors(cluster, new_cluster):
    watch, other = Watch(cluster), Watch(cluster, volume(cluster))
    tables, foreign = cluster.state.tables, new_cluster()
    foreign.state.totals.cluster = "another"
    cursors = {
        "not a cursor": watch.cursor[:-1],
        "is not a cursor": watch.cursor.replace("-1-", "-2-", 1),
        "future": cursor_text(tables, watch.feed, Position(watch.feed.end + 1)),
        "another volume": other.cursor,
        "another cluster": Watch(foreign).cursor,
    }
    for reason, cursor in cursors.items():
        error = watch.error(cursor)
        assert (error.code, reason in error.detail) == (Code.INVALID, True), error


def test_a_restored_cluster_refuses_earlier_cursors(cluster):
    watch, kv = Watch(cluster), MemoryKeyValue()
    cluster.file()
    for key, value in cluster.state.tables.kv.scan(b""):
        kv.put(key, value)
    restored = State(kv)
    begin_new_history(restored, Founding(ServerAddress(9, "new", []), [], 1, 0), lambda: None)
    assert check(restored) == []
    with pytest.raises(TideError, match="restored or recovered"):
        pages.read_page(restored, watch.watcher, watch.cursor)


def test_the_count_bounds_a_feed(cluster):
    watch, current = Watch(cluster, most=3), Watch(cluster, most=3)
    for number in range(3):
        cluster.directory(b"%d" % number)
    assert len(watch.page().events) == len(current.events()) == 3
    cluster.do(meta.Rename(1, b"0", 1, b"1", 0))
    assert watch.error().code is Code.CURSOR_EXPIRED
    assert current.lines() == ["move 0 1"]


def test_old_events_are_trimmed_in_steps_and_an_unwatched_feed_stops(cluster):
    watch, file = Watch(cluster), cluster.file()
    cluster.do(ReportCloses([file] * FEED_TRIMMED_AT_ONCE))
    current = Watch(cluster)
    cluster.directory()
    before_ns = cluster.now - 10**9
    cluster.do(entries.TrimFeed(1, before_ns))
    assert watch.feed.end - watch.feed.first == 2
    cluster.do(entries.TrimFeed(1, before_ns))
    assert watch.error().code is Code.CURSOR_EXPIRED
    assert current.lines() == ["create dir"]

    cluster.do(entries.TrimFeed(1, cluster.now))
    cluster.file(b"unrecorded")
    assert (stored(cluster), current.error().code) == ([], Code.CURSOR_EXPIRED)
    Watch(cluster)
    assert current.error().code is watch.error().code is Code.CURSOR_EXPIRED


def test_a_watch_can_begin_at_an_earlier_time(cluster):
    watch = Watch(cluster)
    cluster.file(b"early")
    cluster.file(b"late")
    watch.cursor = pages.cursor_since(cluster.state, watch.feed, cluster.now)
    assert watch.lines() == ["create late"]


def test_the_check_finds_a_missing_event(new_cluster):
    cluster = new_cluster()
    Watch(cluster)
    cluster.file()
    cluster.state.tables.kv.delete(keys.paired(keys.FEED_EVENT, 1, 1))
    assert [finding.rpartition(": ")[2] for finding in check(cluster.state)] == [
        "it has records that it does not count",
        "it lacks 1 events",
    ]


def test_an_exchange_above_the_watch_moves_it_and_expires_the_cursors_of_the_path(cluster):
    old, new = (cluster.directory(b"inner", cluster.directory(name)) for name in (b"a", b"b"))
    watch, successor = Watch(cluster, old), Watch(cluster, new)
    cluster.do(meta.Rename(1, b"a", 1, b"b", EXCHANGE))
    assert [(line(one), one.is_implied) for one in watch.events()] == [("move .", True)]
    pages.check_resumable(cluster.state, successor.watcher, 1, watch.cursor)
    with pytest.raises(TideError, match="only after the cursor"):
        pages.check_resumable(cluster.state, successor.watcher, 1, successor.cursor)


def test_the_search_for_a_predecessor_is_bounded(cluster, monkeypatch):
    cursor = Watch(cluster).cursor
    cluster.file()
    watcher = Watch(cluster, cluster.directory()).watcher
    pages.check_resumable(cluster.state, watcher, 1, cursor)
    monkeypatch.setattr(pages, "FEED_RESUME_STEPS_MAX", 1)
    with pytest.raises(TideError, match="only after the cursor"):
        pages.check_resumable(cluster.state, watcher, 1, cursor)
