"""What users and administrators can see of a cluster. Their tools send the same requests."""

from dataclasses import dataclass, field

from tidefs.deploy.admin import volumes
from tidefs.deploy.admin.leader.paths import attributes_of, entries_of
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.meta import GetStatus, Lookup
from tidefs.fs.messages.snapshots import ListSnapshots
from tidefs.fs.replicated_limits import INLINE_MAX_BYTES
from tidefs.fs.snapshot_inodes import NAME, TRASH_NAME, inode_in, is_in_snapshot, split

MARK = "id"
"""The file that identifies a volume or a directory in all its copies. No user changes it."""
OPEN, PRIVATE = "/open", "/private"
PATHS = {"v": f"{OPEN}/v", "w": f"{PRIVATE}/w", "x": "/x"}
STATE_VOLUME = "tidefs-mirror"
PARTIAL = "part of "
_DENIED = (
    Code.ACCESS_DENIED,
    Code.NOT_PERMITTED,
    Code.STALE_HANDLE,
    Code.NO_ENTRY,
    Code.NOT_SUPPORTED,  # a referral
)


def data_of(content):
    """A content is a unique word. One that ends with a plus sign needs a chunkserver."""
    line = f"{content}\n".encode()
    return line * (INLINE_MAX_BYTES // len(line) + 1 if content.endswith("+") else 1)


def content_of(data):
    content = data.partition(b"\n")[0].decode()
    return content if data == data_of(content) else PARTIAL + content


@dataclass
class Tree:
    """By path, which is empty for the top and otherwise begins with a slash."""

    files: dict[str, str] = field(default_factory=dict)
    modes: dict[str, int] = field(default_factory=dict)
    inodes: dict[str, int] = field(default_factory=dict, compare=False, repr=False)

    @property
    def contents(self):
        return {*self.files.values()}

    @property
    def directories(self):
        return sorted(self.modes.keys() - self.files.keys())

    def below(self, directory):
        return {one for path, one in self.files.items() if path.startswith(directory + "/")}

    def is_searchable(self, path):
        """Whether others may pass through all directories above a path."""
        names = path.split("/")
        return all(self.modes["/".join(names[:end])] & 1 for end in range(1, len(names)))


@dataclass
class Copy:
    """A volume of a cluster. ``listed``: its row of `tidefs volume list`. A retained copy cannot be
    read, and has its last known trees."""

    cluster: object
    listed: object
    live: Tree = field(default_factory=Tree)
    snapshots: dict[tuple[str, str], Tree] = field(default_factory=dict)
    """By the path of the directory, and the name."""

    def __repr__(self):
        return f"{self.name} in {self.cluster}"

    @property
    def name(self):
        return self.listed.name

    @property
    def key(self):
        return self.cluster.name, self.listed.inode

    @property
    def family(self):
        """The same for all copies of a volume. None: no file has arrived."""
        return self.live.files.get(f"/{MARK}")

    @property
    def is_active(self):
        return (self.listed.state, self.listed.role) == ("active", "active")

    @property
    def is_moving(self):
        return self.listed.state in ("leaving", "arriving")

    @property
    def is_standby(self):
        return self.listed.role == "standby" and not self.name.endswith(".incoming")

    @property
    def contents(self):
        return self.live.contents.union(*(one.contents for one in self.snapshots.values()))


class Survey:
    """A cluster as its owner has seen it last."""

    def __init__(self, cluster):
        self.copies = {}
        self.referrals = {}
        self.alerts = set()
        self.has_mirror_state = False
        self._cluster = cluster
        self._applied_index = 0
        self._contents = {}
        self._snapshots = {}

    async def refresh(self, *, with_snapshots=True):
        """Returns whether the cluster has changed."""
        owner = self._cluster.owner
        status = await owner.call(GetStatus())
        self.alerts = {one.name for one in status.alerts}
        if status.applied_index == self._applied_index:
            return False
        self._applied_index = status.applied_index if with_snapshots else 0
        listed = [one for one in await volumes.reports(owner) if not one.removed]
        snapshots = (await owner.call(ListSnapshots(0))).snapshots if with_snapshots else []
        known = {one.listed.inode: one for one in self.copies.values()}
        self.referrals = {one.name: one for one in listed if one.state == "referral"}
        self.has_mirror_state = any(one.name == STATE_VOLUME for one in listed)
        self.copies = {}
        for row in listed:
            if row.state == "referral" or is_state_volume(row.name):
                continue
            copy = self.copies[row.name] = known.get(row.inode) or Copy(self._cluster, row)
            copy.listed = row
            if row.state == "retained":
                continue
            try:
                copy.live = await self._tree(row.inode)
                if with_snapshots:
                    copy.snapshots = await self._snapshots_of(copy.live, snapshots)
            except TideError as error:
                if not error.data.is_moved:
                    raise
        return True

    async def _snapshots_of(self, live, snapshots):
        paths, found = {inode: path for path, inode in live.inodes.items()}, {}
        for one in snapshots:
            if one.directory in paths:
                key = one.number, one.made_ns
                if key not in self._snapshots:
                    top = inode_in(one.number, one.directory)
                    self._snapshots[key] = await self._tree(top)
                found[paths[one.directory], one.name.decode()] = self._snapshots[key]
        return found

    async def _tree(self, top):
        """Without the volumes in it, and the empty directories that stand for them."""
        owner, tree = self._cluster.owner, Tree()
        pending = [("", await attributes_of(owner, top))]
        while pending:
            path, found = pending.pop()
            if path in PATHS.values():
                continue
            tree.modes[path], tree.inodes[path] = found.mode & 0o555, found.inode
            if found.kind is Kind.DIRECTORY:
                entries = await entries_of(owner, found.inode)
                pending += [(f"{path}/{name.decode()}", one) for name, one in entries.items()]
            else:
                version = _live(found.inode), found.data_version, found.size
                if version not in self._contents:
                    self._contents[version] = content_of(await owner.read(found.inode))
                tree.files[path] = self._contents[version]
        return tree


def is_state_volume(name):
    return name == STATE_VOLUME or name.endswith(".migration")


def _live(inode):
    return split(inode)[1] if is_in_snapshot(inode) else inode


class Reader:
    """Finds all that a machine with limited access can read. It reads nothing twice."""

    def __init__(self):
        self._read = set()

    async def new_contents(self, machine, tops, *, with_history):
        """Each with the path by which it was found. ``tops``: by name, the directories to try."""
        found, visited, pending = {}, set(), [(name, inode, True) for name, inode in tops.items()]
        while pending:
            path, directory, is_top = pending.pop()
            if directory in visited or directory in self._read:
                continue
            visited.add(directory)
            if (entries := await _unless_denied(entries_of(machine, directory))) is None:
                continue
            if with_history and not is_in_snapshot(directory):
                for name in (NAME, TRASH_NAME) if is_top else (NAME,):
                    if hidden := await _unless_denied(machine.call(Lookup(directory, name))):
                        entries[name] = hidden.attributes
            if path.rpartition("/")[0].endswith(NAME.decode()):
                self._read.add(directory)  # a snapshot never changes
            for name, one in entries.items():
                below, version = f"{path}/{name.decode()}", (_live(one.inode), one.data_version)
                if one.kind is Kind.DIRECTORY:
                    pending.append((below, one.inode, one.inode in tops.values()))
                elif version not in self._read and (
                    data := await _unless_denied(machine.read(one.inode))
                ):
                    self._read.add(version)
                    found[content_of(data).removeprefix(PARTIAL)] = below
        return found


async def _unless_denied(request):
    try:
        return await request
    except TideError as error:
        if error.code not in _DENIED:
            raise
        return None
