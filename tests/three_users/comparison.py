"""Compares what each user can list and read with the model."""

import re
import zlib
from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from tidefs.fs.codec import decode
from tidefs.fs.messages.trash import INDEX_XATTR, IndexEntry, TrashIndex

from .model import (
    READ,
    ROOT,
    TEAM,
    VOLUMES,
    Chain,
    Deletion,
    Model,
    Node,
    Path,
    User,
    allows,
    snapshots_permissions,
)
from .system import Process

DENIED = "permission denied"
VERSION = re.compile(r"(.*?)(?:\.~(\d+)~)?")


class MismatchError(AssertionError):
    """The file system differs from the model."""


def expect(found: object, wanted: object, what: str) -> None:
    if found != wanted:
        raise MismatchError(f"{what}: {_short(found)}, but the model has {_short(wanted)}")


def _short(value: object) -> object:
    if isinstance(value, bytes):
        return f"{len(value)} bytes with CRC {zlib.crc32(value):08x}"
    return value


def text(path: Path) -> str:
    return "/" + "/".join(path)


class Item(NamedTuple):
    """A name in ``.trash``. ``path``: its path before the deletion. ``chain``: the permissions from
    its hourly directory down."""

    place: Path
    path: Path
    chain: Chain
    entry: IndexEntry

    def age(self) -> list[tuple[str, float]]:
        """Sorts the versions of one path, the oldest first."""
        names = (VERSION.fullmatch(name).groups() for name in self.place)
        return [(name, float(number or "inf")) for name, number in names]


Trash = dict[Path, tuple[Item, Deletion | None]]
"""The items by their path in ``.trash``. A directory that only leads to deleted names has no
deletion."""


async def survey(root: Process) -> list[Item]:
    """Everything in the trash of both volumes, each directory before its entries."""
    items = []

    async def visit(directory: Path, path: Path | None, above: Chain) -> None:
        for entry in await _index(root, directory):
            place = (*directory, entry.name.decode())
            name = VERSION.fullmatch(place[-1])[1]
            expect(entry.original.decode(), name, f"the original name of {text(place)}")
            status = await root.status(place)
            expect(status is not None, True, f"{text(place)} is listed and exists")
            own = directory[:-1] if path is None else (*path, name)
            items.append(Item(place, own, (*above, status.permissions), entry))
            if entry.is_directory:
                await visit(place, own, items[-1].chain)

    for volume in VOLUMES:
        if await root.status((*volume, ".trash")) is not None:
            await visit((*volume, ".trash"), None, ())
    return items


async def _index(root: Process, directory: Path) -> list[IndexEntry]:
    entries = []
    while True:
        name = INDEX_XATTR + b"%d" % (entries[-1].cookie if entries else 0)
        page = decode(TrashIndex, await root.get_xattr(directory, name))
        entries += page.entries
        if page.end:
            return entries


def match(items: list[Item], model: Model) -> Trash:
    """Pair the deleted names with the deletions of the model: for each path, in their order."""
    found, wanted = defaultdict(list), defaultdict(list)
    trash: Trash = {item.place: (item, None) for item in items}
    for item in sorted(items, key=Item.age):
        if item.entry.is_deleted:
            found[item.path].append(item)
        elif (item.path, item.chain) not in model.trash_directories:
            raise MismatchError(f"{text(item.place)}: no deletion had permissions {item.chain}")
    for deletion in model.trash:
        wanted[deletion.path].append(deletion)
    for path in sorted({*found, *wanted}):
        expect(len(found[path]), len(wanted[path]), f"versions of {text(path)} in the trash")
        for item, deletion in zip(found[path], wanted[path], strict=True):
            where, entry = text(item.place), item.entry
            expect(item.chain[:-1], deletion.above, f"the permissions above {where}")
            own = deletion.permissions.effective()
            expect(item.chain[-1].effective(), own, f"the permissions of {where}")
            expect(entry.is_directory, deletion.node.is_directory, f"{where} is a directory")
            expect(entry.is_replaced, deletion.is_replaced, f"{where} was replaced")
            trash[item.place] = item, deletion
    return trash


class Probe(NamedTuple):
    """The names in a directory or the data of a file, and the permissions that guard them."""

    area: str
    path: Path
    chain: Chain
    content: list[str] | bytes


def probes(model: Model, trash: Trash) -> Iterator[Probe]:
    """One for each path in the tree, in the snapshots and in the trash."""
    for path, node in model.root.walk():
        chain = model.chain(path)
        yield Probe("tree", path, chain, _content(node))
        if node.snapshots:
            top, chain = (*path, ".snapshots"), (*chain, snapshots_permissions(node))
            yield Probe("snapshots", top, chain, sorted(node.snapshots))
            for name, copy in node.snapshots.items():
                yield from _in_snapshot((*top, name), chain, copy)
    for place, (item, deletion) in trash.items():
        volume = place[: place.index(".trash")]
        chain = (*model.chain(volume), *item.chain)
        names = sorted(other[-1] for other in trash if other[:-1] == place)
        yield Probe("trash", place, chain, names if item.entry.is_directory else deletion.node.data)


def _in_snapshot(path: Path, above: Chain, node: Node) -> Iterator[Probe]:
    chain = (*above, node.permissions)
    yield Probe("snapshots", path, chain, _content(node))
    for name, below in node.names.items():
        yield from _in_snapshot((*path, name), chain, below)


def _content(node: Node) -> list[str] | bytes:
    return sorted(node.names) if node.is_directory else node.data


async def check_access(process: Process, user: User, probe: Probe) -> bool:
    """List or read by the full path, also below directories that the user cannot list. Returns
    whether that is allowed."""
    try:
        if isinstance(probe.content, bytes):
            found = await process.read(probe.path)
        else:
            found = sorted(await process.list(probe.path))
    except PermissionError:
        found = DENIED
    is_allowed = allows(probe.chain, user, READ)
    expect(found, probe.content if is_allowed else DENIED, f"{text(probe.path)} for {user.uid}")
    if user == ROOT and probe.area == "snapshots" and probe.path[-1] not in (".snapshots", *TEAM):
        status = await process.status(probe.path)
        expect(status.permissions, probe.chain[-1], f"the permissions of {text(probe.path)}")
    return is_allowed


async def check_attributes(root: Process, model: Model) -> None:
    """Check the attributes of the tree. An unchanged inode number shows that a restore copied
    nothing."""
    for path, node in model.root.walk():
        status = await root.status(path)
        expect(status is not None, True, f"{text(path)} exists")
        expect(status.permissions, node.permissions, f"the permissions of {text(path)}")
        node.inode = node.inode or status.inode
        expect(status.inode, node.inode, f"the inode of {text(path)}")
        if not node.is_directory:
            expect(status.links, model.links(node), f"the links of {text(path)}")
