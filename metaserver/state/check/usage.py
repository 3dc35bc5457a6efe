"""Checks counters and derived records: usage, back references, directory sizes, mount points."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from ....fs.attributes import Kind
from ....fs.codec import pack, unpack
from ....fs.ids import ROOT
from ....fs.messages.quotas import Owner, OwnerKind
from .. import keys
from ..entries import CorrectCounts, CorrectUsage, RaiseNumbers, RecordChange, UsageChange
from ..records import VolumeRecord
from ..tables import back_references
from ..tables.catalog import Tables
from ..tables.inode import Inode, decoded
from ..tables.usage_counting import WIDTH, owners_of, size_of
from .finding import Finding, found, unchanged


class Usage:
    """The usage counted so far."""

    def __init__(self) -> None:
        self.chunks = 0
        self.inode_max = 0
        self.handle_max = 0
        self._inodes: Counter[int] = Counter()
        self._stored: Counter[int] = Counter()

    def add(self, inode: Inode) -> None:
        """Count an inode."""
        self._inodes[inode.volume] += 1
        self._stored[inode.volume] += inode.stored_bytes
        self.inode_max = inode.number

    def compare(self, tables: Tables) -> Iterator[Finding]:
        """Compare with the stored counters. One finding covers all wrong usage counters."""
        totals = tables.totals
        reasons = []
        inodes = self._inodes.total()
        stored = self._stored.total()
        expected = {
            "inodes": inodes,
            "stored_bytes": stored,
            "chunks": self.chunks,
            "mounted_inodes": inodes - self._inodes[ROOT],
            "mounted_bytes": stored - self._stored[ROOT],
        }
        missing = {name: number - getattr(totals, name) for name, number in expected.items()}
        for name, number in missing.items():
            if number:
                reasons.append(f"{getattr(totals, name)} {name} instead of {expected[name]}")
        volumes = []
        for volume in tables.volumes.all():
            used = self._inodes[volume.root], self._stored[volume.root]
            if volume.root != ROOT and (volume.inodes, volume.stored_bytes) != used:
                more = used[0] - volume.inodes, used[1] - volume.stored_bytes
                volumes.append(UsageChange(volume.root, *more))
                reasons.append(
                    f"{volume.inodes} inodes and {volume.stored_bytes} bytes in volume"
                    f" {volume.name} instead of {used[0]} and {used[1]}"
                )
        if reasons:
            repair = CorrectCounts(**missing, volumes=volumes)
            yield Finding("counters", f"there are {'; '.join(reasons)}", (repair,))
        if totals.next_inode <= self.inode_max or totals.next_handle <= self.handle_max:
            reason = (
                f"inode {totals.next_inode} and chunk {totals.next_handle} are issued next, but"
                f" those up to {self.inode_max} and {self.handle_max} are in use"
            )
            raised = RaiseNumbers(self.inode_max + 1, self.handle_max + 1)
            yield Finding("counters", reason, (raised,))


def check_derived(tables: Tables) -> Iterator[Finding]:
    """Yield all findings."""
    yield from _back_references(tables)
    yield from _sizes(tables)
    yield from _owners(tables)


def _back_references(tables: Tables) -> Iterator[Finding]:
    kv = tables.kv
    for key, packed in kv.scan(keys.LISTING):
        (inode, name) = unpack(packed)
        directory = keys.first_number(key)
        reference = back_references.key_of(inode, directory, keys.last_number(key))
        if (stored := kv.get(reference)) != name:
            reason = f"it does not refer to its name in directory {directory}"
            changes = unchanged(key, packed), RecordChange(reference, stored, name)
            yield found(f"inode {inode}", reason, *changes)
    for key, name in kv.scan(keys.BACK_REFERENCE):
        inode = keys.first_number(key)
        line_key = keys.LISTING + key[9:]
        line = kv.get(line_key)
        if line is None or unpack(line)[0] != inode:
            reason = f"it refers to a name that directory {keys.first_number(line_key)} lacks"
            changes = unchanged(line_key, line), RecordChange(key, name, None)
            yield found(f"inode {inode}", reason, *changes)


def _sizes(tables: Tables) -> Iterator[Finding]:
    for _, packed in tables.kv.scan(keys.INODE):
        inode = decoded(packed)
        if inode.kind is not Kind.DIRECTORY:
            continue
        number = inode.number
        size = tables.sizes.of(number)
        reported = tables.sizes.reported(number)
        missing = _difference(_counted_size(tables, number), size)
        is_marked = tables.kv.get(keys.numbered(keys.UNREPORTED, number)) is not None
        if any(missing) or (size != reported and not is_marked):
            repair = CorrectUsage(number, [*map(str, missing)], [])
            yield Finding(f"directory {number}", "its recursive size is wrong", (repair,))


def _counted_size(tables: Tables, directory: int) -> list[int]:
    total = [0] * WIDTH
    for listed in tables.names.listing(directory, 0):
        inode = tables.inodes.get(listed.inode)
        primary = next(tables.back_references.of(listed.inode), None)
        if inode is not None and primary is not None and primary[:2] == (directory, listed.cookie):
            parts = total, size_of(inode), tables.sizes.reported(inode.number)
            total = [sum(column) for column in zip(*parts, strict=True)]
    return total


def _owners(tables: Tables) -> Iterator[Finding]:
    counted: defaultdict[Owner, list[int]] = defaultdict(lambda: [0, 0])
    for inode in tables.inodes.all():
        for owner in () if tables.inodes.is_trashed(inode.number) else owners_of(inode):
            counted[owner][0] += inode.stored_bytes
            counted[owner][1] += 1
    for owner in sorted({*counted, *tables.owners.owners()}):
        missing = _difference(counted[owner], tables.owners.of(owner))
        if any(missing):
            kind = OwnerKind(owner.kind).name.lower()
            repair = CorrectUsage(0, [*map(str, missing)], [*map(int, owner)])
            what = f"{kind} {owner.id} in volume {owner.volume}"
            yield Finding(what, "the usage for its quota is wrong", (repair,))


def _difference(expected: Sequence[int], stored: Sequence[int]) -> list[int]:
    return [wanted - other for wanted, other in zip(expected, stored, strict=True)]


def check_volumes(tables: Tables) -> Iterator[Finding]:
    """Yield all findings."""
    for volume in tables.volumes.all():
        if volume.root != ROOT:
            yield from _check_volume(tables, volume)


def _check_volume(tables: Tables, volume: VolumeRecord) -> Iterator[Finding]:
    what = f"volume {volume.name}"
    root = tables.inodes.get(volume.root)
    if root is None:
        if not volume.removed or not volume.inodes:
            yield found(what, "it has no root")
        return
    if root.kind is not Kind.DIRECTORY or root.volume != volume.root:
        where = f"a {root.kind.name} of volume {root.volume}"
        yield found(what, f"its root {root.number} is {where}")
    parent = root.mounted_in
    if parent and tables.names.resolve(parent, volume.entry) != root.number:
        key = keys.numbered(keys.VOLUME, volume.root)
        names = tables.names.listing(parent, 0)
        name = next((entry.name for entry in names if entry.inode == root.number), None)
        changes = []
        if name is not None:
            expected = pack(replace(volume, entry=name))
            changes = [RecordChange(key, tables.kv.get(key), expected)]
        yield found(
            what, f"it is not mounted under its recorded name in directory {parent}", *changes
        )
    if volume.removed and parent:
        yield found(what, f"it is removed, but still mounted in directory {parent}")
    if not volume.removed and not root.links:
        yield found(what, "its root has no name")
