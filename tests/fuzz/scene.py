"""The initial files for a hostile client, and the invariants that are checked after its run."""

import random
from contextlib import closing

import trio
from tidefs.client.fuse.protocol import replies
from tidefs.client.vfs.interface import Known
from tidefs.fs.attributes import Kind, referral_epoch
from tidefs.fs.errors import Code
from tidefs.fs.messages import meta, modlog, snapshots, volumes
from tidefs.fs.messages.access import Access
from tidefs.fs.messages.own_access import ANY_BUT_ROOT
from tidefs.fs.messages.people import AddPerson, NewId
from tidefs.fs.snapshot_inodes import NAME, TRASH_NAME, inode_in
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.storage.kv_lmdb import LmdbKeyValue
from tidefs.metaserver.upgrade.opening import after_entry, open_state
from tidefs.tests.fuzz.hostile import Hostile

USER = 1000
ACCESSES = ("unlimited", "volume", "user", "read-only", "personal", "shared")
DATA = b"precious" * 100


class Scene:
    """A volume with files of the user, a snapshot and a trash, and a private file outside it. The
    client has the layouts from before the snapshot."""

    def __init__(self, cluster, access, seed):
        self.cluster = cluster
        self.access = access
        self.numbers = random.Random(f"{access} {seed}")
        self.hostile = Hostile(self.numbers, USER)

    async def build(self):
        self.owner = owner = await self.cluster.client()
        made = volumes.CreateVolume("home", 1, b"home", 0o777, USER, USER, volumes.Settings())
        self.home = home = (await owner.call(made)).root
        limits = {
            "unlimited": {},
            "volume": {"volume": home},
            "user": {"uid": USER, "groups": [USER]},
            "read-only": {"read_only": True},
            "personal": {"uid": USER, "gid": USER},
            "shared": {"uid": ANY_BUT_ROOT},
        }
        if self.access == "personal":
            await owner.call(AddPerson(NewId("one", USER), USER, []))
        self.client = await self.cluster.client(Access(7, "hostile", **limits[self.access]))
        self.hostile.session = self.client.session
        await owner.call(snapshots.SetTrash(0, 3_600))
        self.private = await owner.file(await owner.directory(1, b"root", 0o700), b"key", 0o600)
        await owner.write(self.private, DATA)
        self.drop_box = await owner.file(home, b"drop box", 0o622)
        await owner.patch(self.drop_box, DATA)
        below = await owner.directory(home, b"below", uid=USER)
        await owner.directory(below, b"empty", uid=USER)
        await owner.call(meta.MakeSymlink(below, b"link", b"large", USER, USER))
        self.files = []
        for directory in (home, below):
            for name in (b"small", b"large", b"deleted"):
                self.files.append(inode := await owner.file(directory, name, uid=USER))
                await (owner.patch if name == b"small" else owner.write)(inode, DATA)
                if name != b"small":
                    await self.ask(meta.GetLayout(inode, 0, 1, self.access != "read-only"))
        self.snapshot = await owner.call(snapshots.CreateSnapshot(home, b"first"))
        for directory in (home, below):
            await owner.call(meta.Unlink(directory, b"deleted"))
        await self.ask(modlog.BeginLog(0))
        await trio.sleep(1)
        self._rights_before = self._rights()
        for request, reply in await walk(owner, 1):
            self.hostile.learn(request, reply)
        return self

    def _rights(self):
        return self.cluster.state.tables.people.all(), self.cluster.state.accesses()

    async def ask(self, request, payload=b"", **where):
        """Send a request as the hostile client, record the reply for later requests, and return the
        outcome."""
        outcome = await self.client.outcome(request, payload, **where)
        if not isinstance(outcome, Code):
            self.hostile.learn(request, outcome)
        return outcome

    async def check_data(self, reader):
        """Only an unlimited client may remove the snapshot, or change the private file."""
        is_limited = self.access != "unlimited"
        if is_limited:
            assert await reader.read(self.private) == {DATA}
            assert self._rights() == self._rights_before, "only others change users and limits"
        epochs = {one.number: one.name for one in self.cluster.state.tables.history.snapshots}
        if is_limited or epochs.get(self.snapshot.number) == self.snapshot.name:
            for inode in self.files:
                assert await reader.read(inode_in(self.snapshot.number, inode)) == {DATA}, inode


async def walk(client, root):
    """Read a tree as a mount would, with snapshots and trash; return (request, listing) pairs."""
    found, todo, seen = [], [root], set()
    for name in (NAME, TRASH_NAME):
        for volume in (await client.call(volumes.ListVolumes())).volumes:
            hidden = await client.outcome(meta.Lookup(volume.root, name))
            if not isinstance(hidden, Code) and hidden.attributes.kind is Kind.DIRECTORY:
                todo.append(hidden.attributes.inode)
    while todo:
        seen.add(directory := todo.pop())
        request = meta.ReadDirectory(directory, 0, 1_000)
        listing = await client.outcome(request)
        if isinstance(listing, Code):
            assert listing in (Code.STALE_HANDLE, Code.NO_ENTRY)  # it has expired meanwhile
            continue
        found.append((request, listing))
        for one in listing.entries:
            replies.entry(1, Known(one.attributes, 0, 0))
            assert one.name not in (b"", b".", b"..")
            assert not {*one.name} & {*b"/\0"}
            is_here = one.attributes.kind is Kind.DIRECTORY and not referral_epoch(one.attributes)
            if is_here and one.attributes.inode not in seen:
                todo.append(one.attributes.inode)
    return found


def check_state(state):
    """Run the checks of fsck."""
    findings = check(state)
    assert not findings, findings


def replayed(log, kv):
    """The state after a log of any cluster version, in the empty store ``kv``."""
    state = open_state(kv)
    for entry in log:
        state.apply(entry)
        state = after_entry(state)
    return state


def check_twin(state, log, directory):
    """Check that a member that replays the log on LMDB reaches an identical state."""
    directory.mkdir()
    with closing(LmdbKeyValue(str(directory))) as kv:
        assert replayed(log, kv).digest() == state.digest()
