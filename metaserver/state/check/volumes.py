"""Checks the roots and mount points of volumes. ``usage.py`` checks their usage. Pure."""

from collections.abc import Iterator

from msgspec.structs import replace

from ....fs.attributes import Kind
from ....fs.codec import pack
from ....fs.ids import ROOT
from .. import keys
from ..entries import RecordChange
from ..records import VolumeRecord
from ..tables.catalog import Tables
from .finding import Finding, found


def check_volumes(tables: Tables) -> Iterator[Finding]:
    """Yield all findings."""
    for volume in tables.volumes.all():
        if volume.root != ROOT:
            yield from _check_volume(tables, volume)


def _check_volume(tables: Tables, volume: VolumeRecord) -> Iterator[Finding]:
    what, root = f"volume {volume.name}", tables.inodes.get(volume.root)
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
        name = next((one.name for one in names if one.inode == root.number), None)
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
