"""The declared read and write sets of changes, compared with their actual effects."""

from functools import partial
from itertools import product

import msgspec
import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from tidefs.fs.attributes import Kind
from tidefs.fs.codec import pack, unpack
from tidefs.fs.errors import TideError
from tidefs.fs.limits import CHUNK_BYTES, LOCK_END
from tidefs.fs.messages import (
    access,
    leases,
    locks,
    meta,
    modlog,
    people,
    prefetch,
    quotas,
    referrals,
    roles,
    snapshots,
    tails,
    volumes,
)
from tidefs.fs.messages.base import METHODS
from tidefs.fs.messages.feed import ReportCloses
from tidefs.fs.messages.replace import Replace
from tidefs.fs.messages.trash import PurgedName, PurgeEntries, Restore, RestoreEntries
from tidefs.fs.messages.volumes import Role, VolumeState
from tidefs.fs.snapshot_inodes import TRASH_DIRECTORIES, inode_in
from tidefs.metaserver.sessions.read_write_sets import (
    READ_SETS,
    REPLY_SETS,
    WRITE_SETS,
    read_set,
    reply_set,
    write_set,
)
from tidefs.metaserver.state.entries import (
    INTERNAL_METHODS,
    CorrectCounts,
    CorrectRecords,
    CorrectUsage,
    DropWriter,
    FollowMove,
    JoinMove,
    KeepTail,
    NoteReport,
    PinChunks,
    RaiseNumbers,
    Reconnect,
    RepeatMove,
    ReserveHandles,
)
from tidefs.metaserver.state.read_requests import READS
from tidefs.tests.metaserver.conftest import Cluster

HERE = "tidefs."
CHANGES = [kind for kind in METHODS.values() if issubclass(kind, meta.Change)]

INODES = st.integers(1, 9)
DIRECTORIES = st.sampled_from([1, 1, 2, 3])
NAMES = st.sampled_from([b"a", b"b", b"c", b"d"])
SIZES = st.sampled_from([0, 5, 9000, CHUNK_BYTES, CHUNK_BYTES + 5, 2 * CHUNK_BYTES])
OWNERS = st.integers(0, 2)
MODES = st.sampled_from([0o644, 0o2755])
XATTRS = st.sampled_from([b"trusted.x", b"trusted.y"])


VOLUME = 9
MOVE = b"m" * 16
HOME, MEMBER = (referrals.Contact(one, ["unix:/none"], False) for one in ("test", "member"))
THERE = referrals.Location(MEMBER, "u", 5)
BEGIN = referrals.BeginMove(MOVE, VOLUME, referrals.Location(HOME, "u", VOLUME), THERE)
FREEZE = JoinMove(VOLUME, VolumeState.FROZEN, referrals.Coordinator(MOVE, HOME, b""), "", True)
VOTES = [NoteReport(MOVE, True, VolumeState.FROZEN), NoteReport(MOVE, False, VolumeState.PREPARED)]
LEAVE = FollowMove(VOLUME, MOVE, VolumeState.FROZEN, referrals.Phase.COMMITTED)


def new_volume(name, parent, entry):
    return volumes.CreateVolume(name, parent, entry, 0o755, 0, 0, volumes.Settings())


def new_chunk(index, handle):
    return meta.NewChunk(index, handle, 1)


BUILDERS = {
    meta.Create: st.builds(
        meta.Create,
        DIRECTORIES,
        NAMES,
        st.just(Kind.FILE),
        MODES,
        OWNERS,
        OWNERS,
        st.just(0),
        st.booleans(),
        st.booleans(),
    ),
    meta.MakeDirectory: st.builds(meta.MakeDirectory, DIRECTORIES, NAMES, MODES, OWNERS, OWNERS),
    meta.MakeSymlink: st.builds(
        meta.MakeSymlink, DIRECTORIES, NAMES, st.just(b"to"), OWNERS, OWNERS
    ),
    meta.CreateUnnamed: st.builds(
        meta.CreateUnnamed, DIRECTORIES, MODES, OWNERS, OWNERS, st.just(0), st.booleans()
    ),
    meta.Link: st.builds(meta.Link, INODES, DIRECTORIES, NAMES),
    meta.Unlink: st.builds(meta.Unlink, DIRECTORIES, NAMES),
    meta.RemoveDirectory: st.builds(meta.RemoveDirectory, DIRECTORIES, NAMES),
    meta.Rename: st.builds(
        meta.Rename, DIRECTORIES, NAMES, DIRECTORIES, NAMES, st.sampled_from([0, 0, 1, 2, 4])
    ),
    meta.SetAttributes: st.builds(
        meta.SetAttributes,
        INODES,
        mode=st.none() | MODES,
        uid=st.none() | OWNERS,
        size=st.none() | SIZES,
        mtime_now=st.booleans(),
    ),
    meta.SetXattr: st.builds(
        meta.SetXattr, INODES, XATTRS, st.binary(max_size=3), st.sampled_from([0, 0, 1, 2])
    ),
    meta.RemoveXattr: st.builds(meta.RemoveXattr, INODES, XATTRS),
    meta.Commit: st.builds(
        meta.Commit,
        INODES,
        SIZES,
        st.none(),
        st.just([]),
        st.lists(st.builds(new_chunk, st.integers(0, 1), st.integers(1, 20)), max_size=1),
        st.integers(0, 3),
        st.booleans(),
    ),
    meta.Punch: st.builds(meta.Punch, INODES, SIZES, SIZES, SIZES),
    meta.ShareData: st.builds(
        meta.ShareData, INODES, INODES.map(partial(inode_in, 1)), *[st.integers(0, 1)] * 3
    ),
    meta.Publish: st.builds(
        meta.Publish, INODES, st.sampled_from([0, 0, *range(1, 12)]), SIZES, st.none(), st.just(0)
    ),
    meta.NoteReadings: st.builds(
        meta.NoteReadings,
        st.lists(st.builds(meta.AtimeUpdate, INODES, st.integers(1, 4), SIZES), max_size=3),
    ),
    locks.SetLock: st.builds(
        locks.SetLock,
        INODES,
        st.just(locks.LockKind.WHOLE),
        OWNERS,
        st.booleans(),
        st.just(0),
        st.just(LOCK_END),
        st.booleans(),
        st.just(1),
    ),
    locks.Unlock: st.builds(
        locks.Unlock,
        INODES,
        st.just(locks.LockKind.WHOLE),
        OWNERS,
        st.just(0),
        st.just(LOCK_END),
    ),
    locks.Withdraw: st.builds(locks.Withdraw, INODES, st.integers(1, 20)),
    quotas.SetQuota: st.builds(
        quotas.SetQuota, DIRECTORIES, st.just(0), OWNERS, st.integers(0, 9), st.integers(0, 9)
    ),
    quotas.ReserveBudgets: st.just(quotas.ReserveBudgets([quotas.Owner(1, 0, 0)], False)),
    # `tests/metaserver/state/test_tails.py` covers the tails that exist.
    tails.OpenTail: st.builds(tails.OpenTail, INODES, st.just(meta.NewChunk(0, 1, 1)), st.just([])),
    tails.CloseTail: st.builds(tails.CloseTail, INODES, st.integers(1, 20), SIZES, st.just(0)),
    KeepTail: st.builds(KeepTail, INODES, st.integers(1, 20), SIZES),
    modlog.BeginLog: st.builds(modlog.BeginLog, st.just(0)),
    modlog.ResumeJournal: st.builds(modlog.ResumeJournal, st.just(1)),
    volumes.CreateVolume: st.builds(
        volumes.CreateVolume,
        st.sampled_from(["v", "w"]),
        st.just(0) | DIRECTORIES,
        NAMES,
        MODES,
        OWNERS,
        OWNERS,
        st.just(volumes.Settings()),
    ),
    volumes.SetVolume: st.builds(
        volumes.SetVolume, INODES, st.builds(volumes.Settings, copies=st.integers(0, 2))
    ),
    volumes.MountVolume: st.builds(volumes.MountVolume, INODES, st.just(0) | DIRECTORIES, NAMES),
    volumes.RemoveVolume: st.builds(volumes.RemoveVolume, INODES, st.booleans()),
    snapshots.CreateSnapshot: st.builds(snapshots.CreateSnapshot, DIRECTORIES, NAMES),
    snapshots.RemoveSnapshot: st.builds(snapshots.RemoveSnapshot, DIRECTORIES, NAMES),
    snapshots.SetSchedule: st.builds(
        snapshots.SetSchedule, DIRECTORIES, st.integers(0, 2), st.integers(0, 2)
    ),
    snapshots.SetTrash: st.builds(snapshots.SetTrash, st.just(0), st.sampled_from([0, 9])),
    access.AddAccess: st.just(access.AddAccess(access.Access(5, "laptop"))),
    access.RemoveAccess: st.just(access.RemoveAccess("laptop")),
    access.SetLimits: st.just(access.SetLimits(access.Access(5, "laptop", read_only=True))),
    people.AddPerson: st.just(people.AddPerson(people.NewId("ann"), 0, [])),
    people.SetGroups: st.just(people.SetGroups("ann", [])),
    people.RemovePerson: st.just(people.RemovePerson("ann")),
    # There is nothing to correct here. `tests/metaserver/state/test_check.py` covers damage.
    CorrectRecords: st.just(CorrectRecords([])),
    DropWriter: st.builds(DropWriter, st.just(0), st.lists(st.integers(1, 9)), st.booleans()),
    PinChunks: st.builds(PinChunks, st.just(1)),
    Reconnect: st.builds(Reconnect, INODES, st.just(b""), st.just(0), st.just(b"")),
    CorrectCounts: st.just(CorrectCounts(0, 0, 0, 0, 0, [])),
    CorrectUsage: st.just(CorrectUsage(1, [], [])),
    # The trash is empty here: see test_a_restoration_touches_what_it_links.
    Restore: st.builds(Restore, DIRECTORIES, NAMES, DIRECTORIES, NAMES, st.just(0)),
    RestoreEntries: st.builds(RestoreEntries, DIRECTORIES, st.just(0)),
    PurgeEntries: st.builds(PurgeEntries, DIRECTORIES, st.just([PurgedName(b"a", 3, 1)])),
    Replace: st.builds(Replace, INODES, DIRECTORIES, NAMES, st.just(0), st.just(0)),
    ReportCloses: st.builds(ReportCloses, st.lists(INODES, max_size=2)),
    referrals.LinkVolume: st.builds(
        referrals.LinkVolume,
        st.just("r"),
        DIRECTORIES,
        NAMES,
        MODES,
        OWNERS,
        OWNERS,
        st.just(THERE),
    ),
    referrals.SetContact: st.builds(referrals.SetContact, INODES, st.just(MEMBER)),
    referrals.BeginMove: st.just(BEGIN),
    referrals.AbortMove: st.just(referrals.AbortMove(MOVE)),
    referrals.ReopenVolume: st.builds(referrals.ReopenVolume, INODES, st.booleans()),
    # A client cannot send these: see test_the_steps_of_a_move_touch_the_path.
    roles.SetRole: st.builds(roles.SetRole, INODES, st.sampled_from(Role)),
    roles.NoteCopies: st.builds(roles.NoteCopies, INODES, st.none(), st.none()),
    JoinMove: st.just(FREEZE),
    NoteReport: st.sampled_from(VOTES),
    FollowMove: st.just(LEAVE),
    RepeatMove: st.builds(RepeatMove, st.sampled_from([VOLUME, -VOLUME, 1, 4]), st.just(99)),
    RaiseNumbers: st.just(RaiseNumbers(1, 1)),
}


def made(request):
    inode = 1000 if isinstance(request, modlog.CREATING_CHANGES) else 0
    return modlog.BatchedChange(request.METHOD, unpack(pack(request)), 5, inode=inode)


LOG = 16
BUILDERS[modlog.Reintegrate] = st.builds(
    modlog.Reintegrate,
    st.just(LOG),
    st.just(1),
    st.lists(
        st.one_of(
            *(BUILDERS[kind] for kind in modlog.LOGGABLE_CHANGES if kind is not meta.Commit)
        ).map(made),
        max_size=5,
    ),
)


def test_every_change_has_a_write_set():
    ours = {kind for kind in CHANGES if kind.__module__.startswith(HERE)}
    assert set(WRITE_SETS) == ours
    assert set(BUILDERS) == ours, "and is tried below"


def test_every_read_has_a_read_set():
    """The exceptions are reads that reveal nothing about an inode that could be write-leased."""
    about_none = {
        "FindNames",
        "GetNames",
        "GetTreeSize",
        "GetSessionLocks",
        "ListVolumes",
        "ListAccess",
        "GetReferral",
        "ListMoves",
        "ListSnapshots",
        "ListSnapshotUsage",
        "ListChanges",
    }
    assert {read.__name__ for read in READS if read not in READ_SETS} == about_none


def test_every_leasable_reply_has_a_reply_set():
    leased = {
        value
        for value in (*vars(meta).values(), *vars(leases).values(), *vars(prefetch).values())
        if isinstance(value, type)
        and issubclass(value, msgspec.Struct)
        and "leased" in value.__struct_fields__
    }
    assert set(REPLY_SETS) == leased


def grow(cluster):
    """Build the test tree and return a session.

    1/a, 1/b and 2/c are directories 2, 3 and 8. 1/c and 2/a are links to file 4. 2/b, 3/a and 3/b
    are other files. 3/c is the root of a volume.
    """
    session = cluster.session()
    cluster.do(ReserveHandles(1000))
    assert (cluster.directory(b"a"), cluster.directory(b"b")) == (2, 3)
    assert cluster.file(b"c") == 4
    cluster.do(meta.Link(4, 2, b"a"))
    assert [cluster.file(b"b", 2), cluster.file(b"a", 3), cluster.file(b"b", 3)] == [5, 6, 7]
    assert cluster.directory(b"c", 2) == 8
    assert cluster.do(new_volume("u", 3, b"c")).root == VOLUME
    cluster.do(meta.Commit(5, 7, None, [meta.Patch(0, 7)], [], 0, False), b"content")
    cluster.do(meta.Commit(6, CHUNK_BYTES, None, [], [new_chunk(0, 1)], 1, True))
    cluster.do(modlog.BeginLog(0))
    assert cluster.index == LOG
    return session


def numbers(state):
    return {inode.number for inode in state.tables.inodes.all()}


def picture(state, inode):
    """Return everything that a lease on an inode covers, or None if the inode does not exist."""
    try:
        attributes = state.attributes(inode)
    except TideError:
        return None
    seen = [msgspec.structs.replace(attributes, atime_ns=0)]
    seen.append([(name, state.xattr(inode, name)) for name in state.xattr_names(inode)])
    if attributes.kind is Kind.DIRECTORY:
        listed = state.listing(inode, 0, 1000).entries
        seen.append([(entry.name, entry.cookie, entry.attributes.inode) for entry in listed])
        if attributes.links:
            seen.append(state.lookup(inode, b"..").attributes.inode)
    elif attributes.kind is Kind.FILE:
        seen.append(state.content(inode)[1])
        seen.append([(chunk.index, chunk.handle) for chunk in state.chunks(inode, 0, 10)])
    else:
        seen.append(state.read_link(inode) if attributes.kind is Kind.SYMLINK else None)
    return seen


def check_touched(cluster, requests, *, by_leader=False):
    session, state = grow(cluster), cluster.state
    for sequence, request in enumerate(requests, 1):
        before = {n: picture(state, n) for n in numbers(state)}
        claimed, beside = write_set(state, request), read_set(state, request)
        reply = cluster.apply(request, session=0 if by_leader else session, sequence=sequence)
        changed = {n for n, seen in before.items() if seen != picture(state, n)}
        assert changed <= set(claimed), request
        assert len(claimed) == len(set(claimed))
        new = numbers(state) - before.keys()
        assert set(reply_set(reply)) <= {*claimed, *beside, *new}, request
    return changed


@pytest.mark.parametrize(
    ("requests", "changed"),
    [
        ([meta.Rename(1, b"a", 3, b"d", 0)], {1, 2, 3}),
        ([meta.Rename(2, b"a", 2, b"b", meta.RenameFlags.EXCHANGE)], {2, 4, 5}),
        ([meta.Rename(3, b"b", 2, b"b", 0)], {3, 2, 7, 5}),
        ([meta.Rename(3, b"b", 2, b"b", meta.RenameFlags.WHITEOUT)], {3, 2, 7, 5}),
        ([meta.RemoveDirectory(2, b"c"), meta.Unlink(1, b"c")], {1, 4}),
        ([meta.Link(6, 1, b"d")], {6, 1}),
        ([meta.Create(1, b"c", Kind.FILE, 0o644, 0, 0, 0, False, True)], set()),
        ([meta.Create(1, b"d", Kind.FILE, 0o644, 0, 0, 0, False, True)], {1}),
        ([meta.SetAttributes(6, size=5)], {6}),
        ([new_volume("v", 2, b"d")], {2}),
        ([volumes.MountVolume(VOLUME, 2, b"d")], {2, 3, VOLUME}),
        ([volumes.RemoveVolume(VOLUME)], {3, VOLUME}),
        ([meta.NoteReadings([meta.AtimeUpdate(4, 2, 10**18)])], set()),
    ],
)
def test_write_set_covers_the_effects_of_example_changes(cluster, requests, changed):
    assert check_touched(cluster, requests) == changed


@pytest.mark.parametrize("steps", [[BEGIN, FREEZE, *VOTES], [FREEZE, LEAVE]])
def test_the_steps_of_a_move_touch_the_path(cluster, steps):
    assert check_touched(cluster, steps, by_leader=True) == {3, VOLUME}


@pytest.mark.parametrize("role", [None, Role.STANDBY, Role.RETIRED])
@settings(max_examples=20, phases=[Phase.generate])
@given(st.data())
def test_no_request_changes_a_volume_that_is_frozen_or_not_active(role, data):
    """Inodes 2 to 9 are in the volume. A snapshot raises only the versions of its directory."""
    cluster, others = Cluster(), {referrals.ReopenVolume, snapshots.CreateSnapshot}
    session, root = cluster.session(), cluster.do(new_volume("u", 1, b"a")).root
    for parent, name in product((root, cluster.directory(b"d", root)), (b"a", b"b", b"c")):
        cluster.do(meta.SetXattr(cluster.file(name, parent), b"trusted.x", b"", 0))
    log = cluster.do(modlog.BeginLog(0)).log
    if role is None:
        cluster.do(msgspec.structs.replace(FREEZE, root=root))
    else:
        cluster.apply(roles.SetRole(root, role), session=cluster.session(b"k" * 16), sequence=1)
        others |= {roles.SetRole, volumes.RemoveVolume, volumes.MountVolume}  # not of its files
        others |= {kind for kind in BUILDERS if kind.METHOD in INTERNAL_METHODS}
    before = [picture(cluster.state, one) for one in range(2, 10)]
    for sequence, kind in enumerate((one for one in BUILDERS if one not in others), 1):
        request = data.draw(BUILDERS[kind])
        if kind is modlog.Reintegrate:
            request = msgspec.structs.replace(request, log=log)
        cluster.apply(request, session=session, sequence=sequence)
        assert [picture(cluster.state, one) for one in range(2, 10)] == before, request


@pytest.mark.parametrize("is_tree", [False, True])
def test_a_restoration_touches_what_it_links(cluster, is_tree):
    """File 4 has another name, and file 7 is displaced. The trash numbers its top directory 1."""
    hour, directory = inode_in(TRASH_DIRECTORIES, 2), inode_in(TRASH_DIRECTORIES, 3)
    requests = [snapshots.SetTrash(0, 9), meta.Unlink(2, b"a")]
    if is_tree:
        requests += [Restore(hour, b"a", 3, b"new", 0), RestoreEntries(directory, 0)]
    else:
        requests += [Restore(directory, b"a", 3, b"b", 0)]
    changed = check_touched(cluster, requests)
    assert changed == ({4, cluster.state.resolve(3, b"new")} if is_tree else {3, 4, 7})


def test_write_set_covers_the_effects_of_random_sequences(new_cluster):
    @given(st.lists(st.one_of(*BUILDERS.values()), min_size=1, max_size=8))
    def several(requests):
        check_touched(new_cluster(), requests)

    several()


@pytest.mark.parametrize("kind", BUILDERS, ids=lambda kind: kind.__name__)
def test_write_set_covers_the_effects_of_each_kind_of_change(new_cluster, kind):
    @given(BUILDERS[kind])
    def one(request):
        check_touched(new_cluster(), [request])

    one()


def test_read_sets_of_changes(cluster):
    grow(cluster)
    unnamed = meta.CreateUnnamed(3, 0o600, 0, 0, 0, False)
    lock = locks.SetLock(4, locks.LockKind.WHOLE, 1, True, 0, LOCK_END, False, 1)
    open_or_create = meta.Create(3, b"a", Kind.FILE, 0o644, 0, 0, 0, False, False)
    for request, inodes in (
        (unnamed, (3,)),
        (lock, (4,)),
        (locks.Withdraw(4, 1), (4,)),
        (open_or_create, (6,)),
        (meta.Unlink(1, b"c"), ()),
    ):
        assert read_set(cluster.state, request) == inodes


def test_invalid_name_adds_no_inode_to_the_write_set(cluster):
    assert write_set(cluster.state, meta.Unlink(1, b"x" * 1000)) == (1,)
    assert write_set(cluster.state, meta.Unlink(77, b"x")) == (77,)
    assert write_set(cluster.state, meta.Unlink(-1, b"x")) == (-1,)
    assert write_set(cluster.state, meta.Unlink(1 << 63, b"x")) == (1 << 63,)
    assert write_set(cluster.state, meta.Rename(1, b"x", 1, b"x", 0)) == (1,)


@pytest.mark.parametrize("source", [5, 6])
def test_shared_data_changes_only_its_target(cluster, source):
    share = meta.ShareData(7, inode_in(1, source), 0, 0, 1)
    check_touched(cluster, [snapshots.CreateSnapshot(1, b"s"), share])
    assert cluster.state.attributes(7).size == cluster.state.attributes(source).size
