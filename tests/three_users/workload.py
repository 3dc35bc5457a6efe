"""Seeded random operations of three users on two mounts, applied to a system and to the model.

One operation runs at a time, so the model predicts each result. Few names are used, so that they
collide in the trash.
"""

import json
import random
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from tidefs.fs.acl import ACCESS
from tidefs.fs.attributes import Kind
from tidefs.fs.limits import INLINE_MAX_BYTES

from . import comparison
from .comparison import MismatchError, Trash, expect, text
from .model import (
    ROOT,
    SEARCH,
    TEAM,
    USERS,
    VOLUMES,
    WRITE,
    Acl,
    Deletion,
    Model,
    Node,
    Path,
    Permissions,
    User,
    allows,
    is_within,
    volume_of,
)
from .system import Process, System, encode_acl

FILE_NAMES, DIRECTORY_NAMES = "abcx", "defx"
FILE_MODES = (0o644, 0o644, 0o666, 0o664, 0o640, 0o600, 0o604, 0o200)
DIRECTORY_MODES = (0o755, 0o755, 0o777, 0o777, 0o775, 0o770, 0o750, 0o711, 0o700, 0o744, 0o705)
VOLUME_MODES = (0o777, 0o777, 0o755, 0o775, 0o771, 0o770)
DEPTH_MAX = 4
SNAPSHOTS_MAX = 3
STEPS_SHOWN = 60

WEIGHTS = {
    "create": 24,
    "mkdir": 12,
    "write": 7,
    "truncate": 3,
    "link": 5,
    "rename_file": 6,
    "rename_directory": 5,
    "unlink": 9,
    "remove_tree": 4,
    "chmod": 9,
    "chown": 4,
    "set_acl": 4,
    "create_snapshot": 3,
    "remove_snapshot": 1,
    "move_file_back": 2,
    "move_directory_back": 2,
    "purge": 1,
}
COMMAND_WEIGHTS = {"trash_restore": 3, "trash_empty": 1, "snapshot_restore": 2}
FIRST_WEIGHT = 10
"""The weight of an operation until it has run once."""

Rule = Callable[[User], bool]
"""Whether a user may make a change."""


class ImpossibleError(Exception):
    """The tree has nothing to which the drawn operation applies."""


class Workload:
    """``counts``: how often each operation ran. ``outcomes``: the areas that have allowed, and
    those that have denied, the access of a user."""

    def __init__(self, system: System, seed: int) -> None:
        self.model = Model()
        self.counts: Counter[str] = Counter()
        self.outcomes: set[tuple[str, bool]] = set()
        self._system = system
        self._random = random.Random(f"{seed} three users")
        self._weights = WEIGHTS | COMMAND_WEIGHTS if system.is_real else WEIGHTS
        self._mount = 0
        self._steps: list[str] = []
        self._unsent: list[Node] = []
        """Nodes with a name that the servers may not have yet."""

    async def prepare(self) -> None:
        """Give the roots of the volumes the permissions of the model."""
        for volume in VOLUMES:
            await self._root.chown(volume, ROOT)
            await self._root.chmod(volume, self.model.at(volume).permissions.mode)

    async def begin_trash(self) -> None:
        """Purge the trash, and model it from now on."""
        await self._sync()
        for item in reversed(await comparison.survey(self._root)):
            await (self._root.rmdir if item.entry.is_directory else self._root.unlink)(item.place)
        self.model.has_trash = True

    async def step(self) -> None:
        """One operation. A mount is used for several in a row, so that it writes them back."""
        if self._random.random() < 0.15:
            self._mount = 1 - self._mount
        weights = [
            one if self.counts[name] else FIRST_WEIGHT for name, one in self._weights.items()
        ]
        while True:
            (name,) = self._random.choices([*self._weights], weights)
            try:
                with self._explained():
                    await getattr(self, f"_{name}")()
            except ImpossibleError:
                continue
            self.counts[name] += 1
            return

    async def check(self) -> None:
        """Compare everything with the model, for each user on one of the mounts."""
        with self._explained():
            probes = await self.probes()
            await comparison.check_attributes(self._root, self.model)
            first = self._random.randrange(2)
            for turn, user in enumerate((ROOT, *USERS), first):
                self._steps.append(f"mount {turn % 2}, user {user.uid}: check")
                process = self._system.process(turn % 2, user)
                for probe in probes:
                    is_allowed = await comparison.check_access(process, user, probe)
                    if user != ROOT:
                        self.outcomes.add((probe.area, is_allowed))
            if self._system.is_real:
                await self._check_trash_list(self._random.choice(VOLUMES))

    async def probes(self) -> list[comparison.Probe]:
        """Everything that can be listed or read, after both mounts have sent their changes."""
        return [*comparison.probes(self.model, await self._trash())]

    def is_thorough(self) -> bool:
        """Whether each operation has run, and each area has both allowed and denied access."""
        return self.counts.keys() == self._weights.keys() and len(self.outcomes) == 6

    async def _check_trash_list(self, volume: Path) -> None:
        listed = json.loads(await self._command("trash list", volume, "--json"))["deleted"]
        wanted = self.model.deleted_within(volume)
        expect(
            sorted((row["path"].rpartition("/")[2], row["bytes"]) for row in listed),
            sorted((one.path[-1], len(one.node.data)) for one in wanted),
            f"tidefs trash list {text(volume)}",
        )

    @contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            error.add_note("\n".join(["the last steps:", *self._steps[-STEPS_SHOWN:]]))
            raise

    # --- calls

    @property
    def _root(self) -> Process:
        return self._system.process(self._mount, ROOT)

    async def _call(self, may: Rule, call: str, *arguments: object) -> User:
        """Make a change as a random permitted user, or as root if there is none. Return that
        user."""
        user = self._random.choice(USERS)
        if not may(user):
            if self._system.is_real:
                try:
                    await self._call_as(user, call, *arguments)
                except PermissionError:
                    self._steps[-1] += ": refused"
                else:
                    raise MismatchError(f"{self._steps[-1]}: allowed, but the model refuses it")
            user = self._random.choice([one for one in USERS if may(one)] or [ROOT])
        await self._call_as(user, call, *arguments)
        return user

    async def _call_as(self, user: User, call: str, *arguments: object) -> None:
        self._note(user, call, *arguments)
        self.model.user = user
        await getattr(self._system.process(self._mount, user), call)(*arguments)

    async def _command(self, words: str, path: Path, *arguments: str) -> str:
        await self._sync()
        self.model.user = ROOT
        self._note(ROOT, f"tidefs {words}", path, *arguments)
        return await self._system.command(self._mount, words, path, *arguments)

    def _note(self, user: User, call: str, *arguments: object) -> None:
        shown = " ".join(map(_shown, arguments))
        self._steps.append(f"mount {self._mount}, user {user.uid}: {call} {shown}")

    async def _sync(self) -> None:
        self._steps.append("sync")
        await self._system.sync()
        self._unsent.clear()

    async def _before_deletion(self, path: Path) -> None:
        """A name that is created and removed within one write-back log need not reach the trash."""
        if self.model.find(path) in self._unsent:
            await self._sync()

    async def _trash(self) -> Trash:
        await self._sync()
        return comparison.match(await comparison.survey(self._root), self.model)

    # --- choices

    def _pick(self, candidates: list):
        if not candidates:
            raise ImpossibleError
        return self._random.choice(candidates)

    def _paths(self, *, directories: bool) -> list[Path]:
        return [path for path, node in self.model.root.walk() if node.is_directory == directories]

    def _any_path(self) -> Path:
        return self._pick(self._paths(directories=self._random.random() < 0.7))

    def _target(self, names: str, volume: Path | None = None, *, replacing: bool = False) -> Path:
        """A free name; with ``replacing``, possibly the name of a file."""
        nodes = dict(self.model.root.walk())
        paths = [
            (*directory, name)
            for directory in self._paths(directories=True)
            for name in names
            if len(directory) < DEPTH_MAX and volume in (None, volume_of(directory))
        ]
        files = [path for path in paths if path in nodes and not nodes[path].is_directory]
        if replacing and files and self._random.random() < 0.5:
            return self._pick(files)
        return self._pick([path for path in paths if path not in nodes])

    def _data(self) -> bytes:
        is_chunked = self._random.random() < 0.25
        size = self._random.randint(1, 2_000) + is_chunked * INLINE_MAX_BYTES
        return self._random.randbytes(size)

    def _may(self, wanted: int, *paths: Path) -> Rule:
        chains = [self.model.chain(path) for path in paths]
        return lambda user: all(allows(chain, user, wanted) for chain in chains)

    def _may_change_names(self, *paths: Path) -> Rule:
        return self._may(WRITE | SEARCH, *(path[:-1] for path in paths))

    def _owns(self, path: Path) -> Rule:
        reaches, owner = self._may(0, path), self.model.at(path).permissions.uid
        return lambda user: user.uid == owner and reaches(user)

    # --- the tree

    async def _create(self) -> None:
        path, mode, data = self._target(FILE_NAMES), self._pick(FILE_MODES), self._data()
        user = await self._call(self._may_change_names(path), "create", path, mode, data)
        self._name(path, Node(Kind.FILE, Permissions(*user, mode), data=data))

    async def _mkdir(self) -> None:
        path, mode = self._target(DIRECTORY_NAMES), self._pick(DIRECTORY_MODES)
        user = await self._call(self._may_change_names(path), "mkdir", path, mode)
        self._name(path, Node(Kind.DIRECTORY, Permissions(*user, mode)))

    def _name(self, path: Path, node: Node) -> None:
        self.model.put(path, node)
        self._unsent.append(node)

    async def _write(self) -> None:
        path = self._pick(self._paths(directories=False))
        node, data = self.model.at(path), self._data()
        offset = self._random.randint(0, len(node.data) + 100)
        await self._call(self._may(WRITE, path), "write", path, offset, data)
        node.data = node.data[:offset].ljust(offset, b"\0") + data + node.data[offset + len(data) :]

    async def _truncate(self) -> None:
        path = self._pick(self._paths(directories=False))
        node = self.model.at(path)
        now = len(node.data)
        size = self._pick([one for one in (0, now // 2, now + 3_000) if one != now])
        await self._call(self._may(WRITE, path), "truncate", path, size)
        node.data = node.data[:size].ljust(size, b"\0")

    async def _link(self) -> None:
        """Link as root: whether other users may link depends on the setting
        fs.protected_hardlinks."""
        path = self._pick(self._paths(directories=False))
        new_path = self._target(FILE_NAMES, volume_of(path))
        await self._call_as(ROOT, "link", path, new_path)
        self._name(new_path, self.model.at(path))

    async def _rename_file(self) -> None:
        path = self._pick(self._paths(directories=False))
        new_path = self._target(FILE_NAMES, volume_of(path), replacing=True)
        if self.model.find(new_path) is self.model.at(path):
            raise ImpossibleError
        await self._before_deletion(new_path)
        await self._call(self._may_change_names(path, new_path), "rename", path, new_path)
        self.model.put(new_path, self.model.take(path))

    async def _rename_directory(self) -> None:
        path = self._pick([one for one in self._paths(directories=True) if one not in VOLUMES])
        new_path = self._target(DIRECTORY_NAMES, volume_of(path))
        if is_within(new_path, path):
            raise ImpossibleError
        names = self._may_change_names(path, new_path)
        itself = self._may(WRITE if path[:-1] != new_path[:-1] else 0, path)
        await self._call(lambda user: names(user) and itself(user), "rename", path, new_path)
        self.model.put(new_path, self.model.take(path))

    async def _unlink(self) -> None:
        await self._remove(self._pick(self._paths(directories=False)))

    async def _remove(self, path: Path) -> None:
        await self._before_deletion(path)
        call = "rmdir" if self.model.at(path).is_directory else "unlink"
        await self._call(self._may_change_names(path), call, path)
        self.model.delete(path)

    async def _remove_tree(self) -> None:
        """``rm -r``. A chmod in the middle splits the tree in the trash, as a new hour does."""
        top = self._pick([one for one in self._paths(directories=True) if one not in VOLUMES])
        below = [*self.model.at(top).walk(top)]
        if any(node.snapshots for _, node in below):
            raise ImpossibleError
        for path, _ in reversed(below):
            if self._random.random() < 0.1:
                await self._chmod(path[: self._random.randrange(len(path))])
            await self._remove(path)

    async def _chmod(self, path: Path | None = None) -> None:
        path = self._any_path() if path is None else path
        node = self.model.at(path)
        modes = DIRECTORY_MODES if node.is_directory else FILE_MODES
        mode = self._pick(VOLUME_MODES if path in VOLUMES else modes)
        await self._call(self._owns(path), "chmod", path, mode)
        node.permissions = node.permissions._replace(mode=mode)

    async def _chown(self) -> None:
        path, owner = self._any_path(), self._pick(USERS)
        await self._call_as(ROOT, "chown", path, owner)
        node = self.model.at(path)
        node.permissions = node.permissions._replace(uid=owner.uid, gid=owner.gid)

    async def _set_acl(self) -> None:
        path = self._any_path()
        node = self.model.at(path)
        acl = Acl(self._pick(USERS).uid, self._pick((0, 1, 5, 7)), self._pick((0, 5, 7)))
        new = node.permissions._replace(mode=node.permissions.mode | 0o050, acl=acl)
        await self._call(self._owns(path), "set_xattr", path, ACCESS, encode_acl(new))
        node.permissions = new

    # --- snapshots

    def _snapshots(self) -> list[tuple[Path, str]]:
        return [(path, name) for path, node in self.model.root.walk() for name in node.snapshots]

    async def _create_snapshot(self) -> None:
        path = self._pick(
            [one for one in self._paths(directories=True) if self.model.at(one).names]
        )
        if len(self._snapshots()) >= SNAPSHOTS_MAX:
            await self._remove_snapshot()
        name = f"s{self.counts['create_snapshot']}"
        self._note(ROOT, "create snapshot", path, name)
        await self._system.create_snapshot(self._mount, path, name)
        self.model.snapshot(path, name)

    async def _remove_snapshot(self, which: tuple[Path, str] | None = None) -> None:
        path, name = which or self._pick(self._snapshots())
        self._note(ROOT, "remove snapshot", path, name)
        await self._system.remove_snapshot(self._mount, path, name)
        del self.model.at(path).snapshots[name]

    async def _snapshot_restore(self) -> None:
        """Restore a snapshot. The command may replace a file unnecessarily, so the names that it
        deleted are read from the trash."""
        top, name = self._pick(self._snapshots())
        model, directory = self.model, self.model.at(top)
        live = {
            path: node for path, node in directory.walk(top) if volume_of(path) == volume_of(top)
        }
        if any(node.snapshots for path, node in live.items() if path != top):
            raise ImpossibleError
        await self._command("snapshot restore", top, name)
        await self._sync()
        undo = {*await self._root.list((*top, ".snapshots"))} - {*directory.snapshots}
        for other in undo:
            model.snapshot(top, other)
        items = [one for one in await comparison.survey(self._root) if one.entry.is_deleted]
        latest = {one.path: one for one in sorted(items, key=comparison.Item.age)}
        new = Counter(one.path for one in items) - Counter(one.path for one in model.trash)
        for path in sorted(new.keys() & live.keys()):
            model.record(model.deletion(path, is_replaced=latest[path].entry.is_replaced))
        kept = {path: node for path, node in live.items() if path not in new}
        self._roll_back(top, directory.snapshots[name], kept)
        await self.check()
        for other in undo:  # its name contains the time, so the next restore may reuse it
            await self._remove_snapshot((top, other))

    def _roll_back(self, top: Path, snapshot: Node, kept: dict[Path, Node]) -> None:
        """Make the tree equal to a snapshot. ``kept``: the names that are not in the trash."""
        saved = dict(snapshot.walk(top))
        if not top:
            del saved[TEAM]
        for path, node in kept.items():
            old = saved.get(path)
            is_same = old is not None and (old.is_directory, old.data) == (
                node.is_directory,
                node.data,
            )
            expect(is_same, True, f"{text(path)} is unchanged or in the trash")
            if node.is_directory:
                node.names = {n: one for n, one in node.names.items() if (*path, n) == TEAM}
        copies = {saved[path]: node for path, node in kept.items()}
        for path, old in saved.items():
            copy = Node(old.kind, old.permissions, old.data)
            node = kept.get(path) or copies.setdefault(old, copy)
            node.permissions = old.permissions
            if path != top:
                self.model.put(path, node)

    # --- the trash

    async def _deleted_file(self) -> tuple[Path, Deletion, Rule]:
        """A deleted file's path in the trash, its deletion, and the rule for removing it from
        there."""
        deletion = self._pick([one for one in self.model.trash if not one.node.is_directory])
        place = next(place for place, (_, one) in (await self._trash()).items() if one is deletion)
        chain = (*self.model.chain(volume_of(deletion.path)), *deletion.above)

        def may(user: User) -> bool:
            return allows(chain, user, WRITE | SEARCH) and deletion.is_controlled_by(user)

        return place, deletion, may

    async def _purge(self) -> None:
        place, deletion, may = await self._deleted_file()
        await self._call(may, "unlink", place)
        self.model.purge(deletion)

    async def _move_file_back(self) -> None:
        place, deletion, may_take = await self._deleted_file()
        path = self._target(FILE_NAMES, volume_of(deletion.path), replacing=True)
        if self.model.find(path) is deletion.node:
            raise ImpossibleError
        may_put = self._may_change_names(path)

        def may(user: User) -> bool:
            return may_take(user) and may_put(user) and self.model.may_restore(deletion, user)

        await self._call(may, "rename", place, path)
        self.model.restore(deletion, path)

    async def _move_directory_back(self) -> None:
        """``mv`` restores the part of a tree that is in one directory of the trash."""
        self._pick(self.model.trash)
        trash = await self._trash()
        directories = [item for item, _ in trash.values() if item.entry.is_directory]
        top = self._pick([item for item in directories if item.path not in VOLUMES])
        links = Counter(
            (one.node, one.deleter)
            for place, (_, one) in trash.items()
            if one is not None
            and is_within(place, top.place)
            and one.deleter.uid not in (ROOT.uid, one.node.permissions.uid)
        )
        if max(links.values(), default=0) > 1:  # which link their deleter gets is unspecified
            raise ImpossibleError
        target = self._target(DIRECTORY_NAMES, volume_of(top.path))
        chain, may_put = (
            (*self.model.chain(volume_of(target)), *top.chain),
            self._may_change_names(target),
        )

        def may(user: User) -> bool:
            may_take = allows(chain[:-1], user, WRITE | SEARCH) and allows(chain, user, WRITE)
            return may_take and may_put(user)

        await self._call(may, "rename", top.place, target)
        self._move_back(trash, top.place, target)

    def _move_back(self, trash: Trash, place: Path, path: Path) -> None:
        """A directory that was removed gets only the entries that were removed from it."""
        item, deletion = trash[place]
        if deletion is not None and not self.model.may_restore(deletion, self.model.user):
            return
        if deletion is None:
            self.model.put(path, Node(Kind.DIRECTORY, item.chain[-1]))
        else:
            self.model.restore(deletion, path)
        for other, (below, its_deletion) in trash.items():
            is_latest = other[:-1] == place and other[-1] == below.path[-1]
            was_removed = its_deletion is not None and not its_deletion.is_replaced
            if is_latest and (deletion is None or was_removed):
                self._move_back(trash, other, (*path, other[-1]))

    async def _trash_restore(self) -> None:
        """A file or a removed tree, in place. ``--all`` makes the result independent of pauses."""
        paths = sorted({one.path for one in self.model.trash if self.model.find(one.path) is None})
        directories = self._paths(directories=True)
        trees = [self._last_tree(path) for path in paths if path[:-1] in directories]
        trees = sorted((one for one in trees if one and self._keeps_barriers(one)), key=len)
        tree = self._pick(trees[len(trees) * 2 // 3 :])
        await self._command("trash restore", tree[0].path, "--all")
        for deletion in tree:
            self.model.restore(deletion, deletion.path)
        await self._trash()

    def _keeps_barriers(self, tree: list[Deletion]) -> bool:
        """Whether each private directory above a deletion has the same permissions after the
        restore. Otherwise the command closes names, which tests/mount/test_trash.py checks."""
        restored = {one.path: one.node for one in tree}
        for deletion in tree:
            for depth, old in enumerate(deletion.above, len(volume_of(deletion.path))):
                path = deletion.path[:depth]
                new = (restored[path] if path in restored else self.model.at(path)).permissions
                if old != new and (old.acl is not None or old.mode & 0o011 != 0o011):
                    return False
        return True

    def _last_tree(self, top: Path) -> list[Deletion]:
        """The latest deletion of each path, parents first; none unless they formed one tree."""
        deletions = self.model.deleted_within(top)
        latest = {one.path: one for one in deletions if one.path == top or not one.is_replaced}
        for one in deletions:
            parent = latest.get(one.path[:-1])
            if one.path != top and (parent is None or parent.node is not one.parents[-1]):
                return []
        return [latest[path] for path in sorted(latest)]

    async def _trash_empty(self) -> None:
        path = self._pick(self.model.trash).path
        path = path[: self._random.randint(len(volume_of(path)) + 1, len(path))]
        await self._command("trash empty --yes", path)
        for deletion in self.model.deleted_within(path):
            self.model.purge(deletion)


def _shown(argument: object) -> str:
    if type(argument) is tuple:
        return text(argument)
    if isinstance(argument, bytes):
        return f"<{len(argument)} bytes>"
    return f"{argument}={argument:#o}" if isinstance(argument, int) else str(argument)
