"""The requests in the golden logs, as messages of release 0.7: see ``record_logs.py``.

Every scene is played at every cluster version. A request that the leader refuses is not logged, so
the entries that fail come from races and from batches.
"""

import random
from functools import partial

from msgspec.structs import replace
from tidefs.fs import snapshot_inodes as views
from tidefs.fs.attributes import Kind
from tidefs.fs.codec import pack, unpack
from tidefs.fs.errors import TideError
from tidefs.fs.limits import CHUNK_BYTES, LOCK_END
from tidefs.fs.messages import authority, locks, meta, modlog, referrals, roles, snapshots, tails
from tidefs.fs.messages.access import Access, AddAccess, RemoveAccess
from tidefs.fs.messages.base import Message, to_wire
from tidefs.fs.messages.feed import ReportCloses
from tidefs.fs.messages.quotas import ReserveBudgets, SetQuota
from tidefs.fs.messages.replace import Replace
from tidefs.fs.messages.trash import Restore
from tidefs.fs.messages.volumes import CreateVolume, RemoveVolume, Role, Settings, VolumeState
from tidefs.fs.replicated_limits import SNAPSHOTS_MAX
from tidefs.metaserver.state import entries, keys
from tidefs.metaserver.state.operations.registry import OPERATIONS
from tidefs.tests.fuzz.hostile import Hostile, kinds

HOUR_NS = 3_600 * 10**9
USER = 1_000
BEFORE_SNAPSHOTS = "0.1", "fe62501"


def fields_of(value):
    """Plain values without trailing defaults at any depth, which older releases may not know."""
    if isinstance(value, Message):
        value = to_wire(value)
    if isinstance(value, list | tuple):
        return [fields_of(element) for element in value]
    return unpack(pack(value))


def unique(log, word):
    return f"{word}-{len(log.entries)}"


def start_session(log, machine=0):
    nonce = len(log.entries).to_bytes(16) + (machine.to_bytes(8) if machine else b"")
    return log.do(entries.StartSession(nonce, "host", 7, True)).session


def create(parent, name, mode=0o666, uid=USER):
    return meta.Create(parent, name, Kind.FILE, mode, uid, uid, 0, True, False)


def patch(inode, **more):
    """A write of four inline bytes."""
    return meta.Commit(inode, 4, None, [meta.Patch(0, 4)], [], 0, False, **more)


def lock(inode, kind=locks.LockKind.WHOLE, owner=1, exclusive=True, wait=False):
    return locks.SetLock(inode, kind, owner, exclusive, 0, LOCK_END, wait, 7)


def directory(log, parent=1, name=None):
    name = name or unique(log, "directory").encode()
    return log.do(meta.MakeDirectory(parent, name, 0o777, USER, USER)).attributes.inode


def volume(log):
    name = unique(log, "volume")
    return log.do(CreateVolume(name, 1, name.encode(), 0o777, USER, USER, Settings())).root


def small_file(log, parent, name, mode=0o666):
    inode = log.do(create(parent, name, mode)).attributes.inode
    return log.do(patch(inode), b"data").attributes


def write_chunks(log, file, count):
    """Return the new attributes, and the first handle."""
    first = log.do(entries.ReserveHandles(count)).first
    chunks = [meta.NewChunk(index, first + index, 1) for index in range(count)]
    size = count * CHUNK_BYTES - 100
    commit = meta.Commit(file.inode, size, None, [], chunks, file.data_version, False)
    return log.do(commit).attributes, first


def large_file(log, parent, name, count=2):
    return write_chunks(log, log.do(create(parent, name)).attributes, count)


def batched(log, request, **more):
    size = 4 if isinstance(request, meta.Commit) else 0
    return modlog.BatchedChange(request.METHOD, fields_of(request), log.now_ns - 5, size, **more)


def batch(log, *changes, session=None, **more):
    """Send requests or batched changes in a new write-back log."""
    begun = log.do(modlog.BeginLog(0), session=session)
    made = [one if isinstance(one, modlog.BatchedChange) else batched(log, one) for one in changes]
    for at, change in enumerate(made):
        if isinstance(change.request, modlog.CREATING_CHANGES):
            made[at] = replace(change, inode=begun.first + at)
    payload = b"b" * sum(change.payload_bytes for change in made)
    log.do(modlog.Reintegrate(begun.log, 1, made, **more), payload, session)
    return begun


# --- scenes --------------------------------------------------------------------------------------


def names(log):
    home = directory(log)
    below, file = directory(log, home, b"below"), small_file(log, home, b"file")
    log.do(meta.MakeSymlink(below, b"symlink", b"../file", USER, USER))
    log.do(meta.Link(file.inode, below, b"link"))
    log.do(meta.SetXattr(file.inode, b"user.a", b"value", 0))
    log.do(meta.Rename(home, b"below", home, b"moved", 0))
    log.do(meta.Rename(home, b"file", below, b"symlink", int(meta.RenameFlags.EXCHANGE)))
    log.do(patch(file.inode, written_ns=log.now_ns - 10**8), b"time")
    file = log.do(meta.SetAttributes(file.inode, uid=7, atime_ns=log.now_ns + HOUR_NS)).attributes
    log.do(meta.NoteReadings([meta.AtimeUpdate(file.inode, file.change, log.now_ns)]))
    unnamed = log.do(meta.CreateUnnamed(home, 0o644, USER, USER, 0, True)).attributes.inode
    old = small_file(log, home, b"old")
    log.do(Replace(unnamed, home, b"old", old.inode, old.data_version))
    log.do(entries.Reap([unnamed, old.inode]))
    if log.has(3):
        log.do(entries.PropagateSizes())


def cached_replies(log):
    """A live session whose slots have replies, and the errors of the losers of races."""
    home, session = directory(log), start_session(log)
    for request in (
        meta.MakeDirectory(home, b"raced", 0o755, 0, 0),
        meta.RemoveDirectory(home, b"raced"),
        create(home, b"raced"),
        meta.Rename(home, b"raced", home, b"renamed", 0),
        meta.Unlink(home, b"renamed"),
    ):
        log.race((request, b"", None), (request, b"", session))
    log.do(patch(small_file(log, home, b"file").inode), b"more", session)
    batch(log, meta.RemoveDirectory(home, b"absent"), create(home, b"batched"), session=session)


def chunks(log):
    home = directory(log)
    source = log.do(meta.CreateUnnamed(home, 0o600, USER, USER, 0, False)).attributes
    source, low = write_chunks(log, source, 2)
    file, first = large_file(log, home, b"file", 3)
    log.do(entries.GrantChunk(first, 2, -1, log.session if log.has(4) else 0))
    if log.has(4):
        log.do(entries.AddWriter(log.session, [first + 1, first + 2]))
        log.do(entries.DropWriter(log.session, [first + 1], True))
    log.do(entries.CutTail(first + 2))
    log.do(entries.DoubtChunks([first]))
    log.do(meta.Punch(file.inode, CHUNK_BYTES, 2 * CHUNK_BYTES, 0))
    # The published chunks have lower handles than the tombstones at their indexes.
    log.do(meta.Publish(file.inode, source.inode, source.size, None, 0, log.now_ns - 10**8))
    if log.do(snapshots.CreateSnapshot(home, b"published")):
        log.do(entries.CopyOnWrite(low, log.do(entries.ReserveHandles(1)).first, 3, 100))
    clone = log.do(create(home, b"clone")).attributes.inode
    log.do(meta.ShareData(clone, file.inode, 0, 0, 2))
    batch(log, meta.ShareData(log.do(create(home, b"copy")).attributes.inode, file.inode, 0, 0, 2))
    journal, handle = large_file(log, home, b"journal", 1)
    log.do(meta.SetAttributes(journal.inode, size=20_000))
    log.do(entries.GrantChunk(handle, 2, 20_000))
    for closes in (True, False):
        tail = log.do(tails.OpenTail(journal.inode, meta.NewChunk(0, handle, 2), [0x101, 0x102]))
        if closes:
            log.do(tails.CloseTail(journal.inode, tail.token if tail else 1, 30_000, log.now_ns))


def large_deletions(log):
    """More chunks than one entry deletes, without a snapshot of them and with one."""
    home = directory(log)
    for name in (b"plain", b"preserved"):
        file, first = large_file(log, home, name, 1_150)
        if name == b"preserved":
            log.do(snapshots.CreateSnapshot(home, name))
        log.do(meta.SetAttributes(file.inode, size=100 * CHUNK_BYTES))
        log.do(entries.DoubtChunks([first + 1_100]))
        log.checkpoint()
        log.do(entries.Reap([]))
        log.do(meta.Publish(file.inode, 0, 0, None, 0))
        for _ in range(3):
            log.do(entries.Reap([]))
    log.do(snapshots.RemoveSnapshot(home, b"preserved"))
    for _ in range(12):
        log.do(entries.Reap([]))


def batches(log):
    home, other = directory(log), start_session(log)
    file = small_file(log, home, b"file")
    log.do(lock(file.inode, locks.LockKind.APPEND), session=other)
    batch(log, batched(log, meta.SetAttributes(file.inode, size=9), base=file.change))
    batch(log, meta.SetAttributes(views.inode_in(views.NUMBER_END, file.inode), mode=0o600))
    batch(log, meta.SetXattr(file.inode, b"user.batched", b"value", 0))
    batch(log, patch(file.inode), closes=[modlog.BatchedClose(1, file.inode)])
    batch(log, patch(small_file(log, home, b"timed").inode, written_ns=log.now_ns - 10**8))
    batch(log, create(home, b"guarded"), guards=[])
    ended = batch(log, create(home, b"a"), create(home, b"b"), meta.Unlink(home, b"a"))
    log.do(modlog.BeginLog(ended.log, is_durable=True))
    log.do(modlog.BeginLog(0), session=other)
    log.do(entries.EndSession(other, expired=True))
    log.now_ns += 48 * HOUR_NS  # the logs of live sessions are old, too
    log.do(entries.EndSession(start_session(log), expired=True))


def trash_and_snapshots(log):
    home = volume(log)
    log.do(snapshots.SetTrash(home, 30 * 86_400))
    log.do(snapshots.SetSchedule(home, 2, 1))
    below = directory(log, home, b"below")
    files = [small_file(log, below, b"%d" % number) for number in range(6)]
    large, _ = large_file(log, below, b"large")
    log.do(meta.Link(files[0].inode, home, b"link"))
    log.do(snapshots.CreateSnapshot(home, b"first", b"nonce"))
    log.do(meta.SetAttributes(large.inode, size=100))
    log.do(snapshots.CreateSnapshot(below, b"second"))
    log.do(meta.Unlink(below, b"0"))
    first_bin, first_hour = len(log.entries), log.now_ns // HOUR_NS
    log.do(meta.Unlink(below, b"1"))
    log.race(entries.Reap([files[1].inode]), (patch(files[1].inode), b"late", None))
    batch(log, patch(files[1].inode), meta.Unlink(below, b"2"), patch(files[2].inode))
    log.now_ns += HOUR_NS
    private = [modlog.Ancestor(below, home, 0o700, 5, 5, None)]
    batch(log, batched(log, meta.Unlink(below, b"3"), ancestors=private))
    log.do(meta.Rename(below, b"4", below, b"5", 0))
    log.do(meta.Unlink(below, b"large"))
    log.do(meta.Unlink(home, b"link"))
    log.do(snapshots.RemoveSnapshot(home, b"first"))
    for number in range(1, 6):
        inside = views.inode_in(views.TRASH_DIRECTORIES, number)
        log.do(Restore(inside, b"3", home, b"restored", 0))
    if log.has(2):
        log.do(entries.EmptyBin(first_bin))
    if log.has(3):
        log.do(entries.PurgeHour(home, first_hour))
    for _ in range(3):
        log.do(entries.Reap([file.inode for file in files]))


def trash_directories(log):
    """Names that are deleted repeatedly, in directories that move or vanish, and then discarded."""
    home = volume(log)
    log.do(snapshots.SetTrash(home, 30 * 86_400))
    outer = directory(log, home, b"outer")
    inner = directory(log, outer, b"inner")
    log.do(meta.SetXattr(inner, b"user.a", b"value", 0))
    deleted = []
    for _ in range(3):
        deleted.append(small_file(log, inner, b"again").inode)
        log.do(meta.Unlink(inner, b"again"))
    log.do(entries.Reap(deleted))
    moved = directory(log, home, b"moved")
    log.do(meta.Rename(outer, b"inner", moved, b"inner", 0))
    log.now_ns += HOUR_NS
    log.do(meta.RemoveDirectory(moved, b"inner"))
    log.do(meta.RemoveDirectory(home, b"outer"))
    log.do(entries.Reap([inner, outer]))
    top = views.inode_in(views.TRASH, home)
    if log.release not in BEFORE_SNAPSHOTS:  # see ``_names_a_view``
        batch(log, meta.RemoveDirectory(top, b"absent"), meta.Unlink(top, b"absent"))
    for number in range(1, 25):  # the numbers of bins and of trash directories are not replied
        in_tree = views.inode_in(views.TRASH_DIRECTORIES, number)
        in_bin = partial(views.inode_in, views.TRASH + number)
        for request in (
            meta.Unlink(in_tree, b"again"),
            meta.Unlink(in_bin(inner), b"again"),
            meta.Unlink(in_bin(inner), b"again.~1~"),
            meta.RemoveDirectory(in_bin(moved), b"inner"),
            meta.RemoveDirectory(in_bin(home), b"outer"),
        ):
            log.race(request, request)
    log.do(entries.Reap([*deleted, inner, outer]))
    log.do(RemoveVolume(home, True))
    for _ in range(3):
        log.do(entries.Reap([home, *deleted, inner, outer]))


def quotas_and_feeds(log):
    home = volume(log)
    log.do(entries.KeepFeed(home, 1_000))
    log.do(SetQuota(home, 1, 77, 0, 2))
    log.race(*(create(home, b"%d" % number, uid=77) for number in range(4)))
    file = small_file(log, home, b"file")
    log.do(ReportCloses([file.inode]))
    batch(log, patch(file.inode), closes=[modlog.BatchedClose(1, file.inode)])
    log.do(ReserveBudgets([], True))
    log.do(entries.TrimFeed(home, 1))
    for amount in ("1", "-1"):
        log.do(entries.CorrectUsage(home, [amount, "0", "0", "0"], []))
    removed = volume(log)
    doomed = small_file(log, removed, b"file")
    log.do(RemoveVolume(removed, True))
    log.do(entries.Reap([removed, doomed.inode]))


def access(log):
    home, number = directory(log), len(log.entries) * 10
    file = small_file(log, home, b"file")
    log.do(entries.SecureCluster(b"certificate", b"key"))
    server = Access(number, unique(log, "server"), servers=[("metaserver", number)])
    log.race(AddAccess(server), AddAccess(replace(server, servers=[("chunkserver", number)])))
    log.do(entries.RecordKey(authority.KeyRecord("metaserver", number, b"k" * 32), True))
    log.do(RemoveAccess(server.name))
    log.do(AddAccess(Access(number + 1, unique(log, "user"), 0, b"t" * 32, uid=5, groups=[5])))
    if log.do(entries.UseToken(b"t" * 32)):
        user = start_session(log, number + 1)
        log.race(meta.SetAttributes(file.inode, mode=0o622), (lock(file.inode), b"", user))
    if log.has(3):
        log.do(AddAccess(Access(number + 2, unique(log, "nowhere"), volume=-(1 << 40))))
        if log.do(AddAccess(Access(number + 3, unique(log, "directory"), volume=-home))):
            limited = start_session(log, number + 3)
            batch(log, create(home, b"inside"), create(1, b"outside"), session=limited)
    log.do(entries.BeginReplacement([], [1], False))
    log.do(entries.ForceReplacement())
    for phase in list(authority.Phase)[1:]:
        log.do(entries.AdvanceReplacement(phase, b"new certificate", b"new key", b"signature"))


def administration(log):
    home = directory(log)
    for server in (0x101, 0x102, 0x103):
        log.do(entries.AdmitServer(server, "chunkserver", "host", [f"tcp:host:{server}"]))
    if log.has(1):
        log.do(entries.SetSessionLease(15_000))
    if log.has(4):
        log.do(entries.NameTerm(b"n" * 8))
    for request in (
        entries.NoteGeneration(0x101, len(log.entries)),
        entries.DrainServers([0x102, 0x103], True),
        entries.ForgetServers([0x103]),
        entries.ChooseReplicaCount(3),
        entries.SetWindows([(0x101, 60_000)]),
        entries.NoteBackup(),
        entries.PinChunks(1, 5, 1),
        entries.NoteBackup(1 if log.has(4) else 0),
        entries.EndPins(len(log.entries) + 20, 0),
        entries.EndHold(),
        entries.CorrectCounts(0, 0, 0, 0, 0, []),
        entries.RaiseNumbers(1, 10 * len(log.entries)),
        entries.Reconnect(home, b"changed since the check", 0, b""),
    ):
        log.do(request)
    for table in (keys.ORPHAN, keys.WRITER, keys.ALIAS):
        absent = keys.numbered(table, 1 << 40)
        log.do(entries.CorrectRecords([entries.RecordChange(absent, None, None)]))


def moves(log):
    root, name, move = volume(log), unique(log, "linked"), len(log.entries).to_bytes(16)
    here, there = (referrals.Contact(one, [f"tcp:{one}:1"], False) for one in ("golden", "other"))
    far = referrals.Location(there, name, root)
    log.do(referrals.LinkVolume(name, 1, name.encode(), 0o755, 0, 0, far))
    log.do(referrals.SetContact(root + 1, there))  # the inode that was allocated next
    source, target = referrals.Location(here, "moved", root), replace(far, root=root + 1)
    log.do(referrals.BeginMove(move, root, source, target))
    log.do(referrals.AbortMove(move))
    coordinator = referrals.Coordinator(move, there, b"")
    if log.do(entries.JoinMove(root, VolumeState.FROZEN, coordinator, "", False)):
        log.do(entries.FollowMove(root, move, VolumeState.FROZEN, referrals.Phase.COMMITTED))
    log.do(referrals.ReopenVolume(root, True))
    log.do(roles.SetRole(root, Role.STANDBY))
    log.do(roles.NoteCopies(root, None, None))
    log.do(roles.SetRole(root, Role.ACTIVE))


def locks_and_silence(log):
    home = directory(log)
    file = small_file(log, home, b"file").inode
    writer, reader, heir = (start_session(log) for _ in range(3))
    log.do(lock(file), session=writer)
    log.do(lock(file, exclusive=False, wait=True), session=reader)
    if log.has(5):
        newer = (True, (1,)) if log.has(6) else ()
        log.do(entries.SilenceSession(writer, [file], *newer))
    if log.has(6):
        log.do(entries.EndProtection(writer))
    log.do(entries.EndSession(writer, expired=True))
    log.do(lock(file, wait=True), session=heir)
    late = log.do(lock(file, owner=2, exclusive=False, wait=True))
    if log.has(6):
        log.do(entries.GrantOutOfOrder([(late.ticket, file)]))
    if log.has(5):
        log.do(entries.SilenceSession(reader, [file]))
        log.do(entries.InheritSession(start_session(log), reader))
        log.do(entries.SilenceSession(heir, [file]))
        log.do(entries.RevokeLocks(file, [heir]))


def lasting_silence(log):
    file, writer = small_file(log, directory(log), b"file").inode, start_session(log)
    log.do(lock(file), session=writer)
    log.do(entries.SilenceSession(writer, [file], protects=True, leased_volumes=(1,)))


def handles_of_aliases(log):
    log.do(entries.ReserveHandles(1))
    log.do(entries.RaiseNumbers(1, (1 << 63) - 1))
    log.do(entries.ReserveHandles(10))


def too_many_snapshots(log):
    home = directory(log)
    names = [b"%d" % number for number in range(SNAPSHOTS_MAX + 2)]
    log.race(*(snapshots.CreateSnapshot(home, name) for name in names))


def play_all(log):
    for scene in (
        names,
        chunks,
        batches,
        trash_and_snapshots,
        trash_directories,
        quotas_and_feeds,
        access,
        administration,
        moves,
        locks_and_silence,
        cached_replies,
    ):
        scene(log)


class Crowd:
    """Many files in a volume with a trash."""

    def __init__(self, log, count):
        self._log, self._chance = log, random.Random(log.name)
        self._home = volume(log)
        log.do(snapshots.SetTrash(self._home, 30 * 86_400))
        self._files = []
        for _ in range(count // 100):
            parent = directory(log, self._home)
            first = batch(log, *(create(parent, b"%d" % at, uid=at % 3) for at in range(100))).first
            self._files += [(parent, b"%d" % at, first + at) for at in range(100)]

    def change(self):
        """Change files on both sides of the migration's cursor, in a new hour of the trash."""
        log, choose = self._log, self._chance.choice
        log.now_ns += HOUR_NS
        log.do(snapshots.CreateSnapshot(self._home, unique(log, "snapshot").encode()))
        for _ in range(4):
            (parent, name, _), (other, taken, inode) = choose(self._files), choose(self._files)
            log.do(patch(inode), b"data")
            log.do(meta.SetAttributes(inode, uid=choose(range(3))))
            log.do(meta.Link(inode, parent, unique(log, "link").encode()))
            log.do(meta.Rename(parent, name, other, choose((taken, b"renamed")), 0))
            log.do(meta.Unlink(*choose(self._files)[:2]))
            log.do(create(other, unique(log, "new").encode()))


def hostile(log, count):
    """Random requests of clients, in races of three. Those that pass the checks are logged."""
    chance = random.Random(unique(log, log.name))
    client, home = Hostile(chance, USER), volume(log)
    client.session = log.session
    log.do(snapshots.SetTrash(home, 3_600))
    for parent in (home, directory(log, home, b"below"), directory(log)):
        for request in (
            create(parent, b"a"),
            create(parent, b"b"),
            meta.MakeDirectory(parent, b"c", 0o777, USER, USER),
        ):
            client.learn(request, log.do(request))
    file, handle = large_file(log, home, b"large")
    client._chunks.append((file, meta.ChunkLocation(0, handle, 1, [], False), b""))
    log.do(snapshots.CreateSnapshot(home, b"first"))
    client.learn(modlog.BeginLog(0), log.do(modlog.BeginLog(0)))
    changes = [one for one in kinds() if one.METHOD in OPERATIONS and issubclass(one, meta.Change)]
    changes = [one for one in changes if one is not RemoveVolume] + [modlog.Reintegrate] * 10
    for _ in range(count // 3):
        made = [client.request(kind) for kind in chance.choices(changes, k=3)]
        made = [(request, payload, None) for request, payload in made if not _adds_chunks(request)]
        made = [one for one in made if not _affects_root_volume(one[0])]
        if log.release in BEFORE_SNAPSHOTS:
            made = [one for one in made if not _names_a_view(fields_of(one[0]))]
        for (request, _, _), reply in zip(made, log.race(*made), strict=True):
            if reply is not None:
                client.learn(request, reply)


def _affects_root_volume(request):
    """It must stay writable for the later scenes."""
    return 1 in (getattr(request, "root", 0), getattr(request, "volume", 0))


def _names_a_view(fields):
    """Release 0.2 changed the error for such an inode without a rule: see README.md."""
    if isinstance(fields, list):
        return any(map(_names_a_view, fields))
    return isinstance(fields, int) and views.FIRST <= fields < 2 * views.FIRST


def _adds_chunks(request):
    """A leader logs only the chunks that it has issued."""
    try:
        steps = [change.request for change in getattr(request, "changes", ())]
    except TideError:
        return False
    return any(isinstance(step, meta.Commit) and step.chunks for step in (request, *steps))
