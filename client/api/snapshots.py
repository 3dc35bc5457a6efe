"""Operations on the snapshots of a directory, on behalf of its owner."""

import os

from ...fs.consent import require_consent
from ...fs.errors import Code, TideError
from ...fs.escapes import on_one_line
from ...fs.messages import snapshots as messages
from ...fs.messages.own_snapshots import (
    NONCE_BYTES,
    CreateOwnSnapshot,
    ListOwnSnapshots,
    RemoveOwnSnapshot,
)
from ...fs.permissions import READ
from ...fs.snapshot_inodes import NAME
from .paths import AnyPath
from .results import Snapshot
from .tree import ConnectedTree


def _snapshot_of(path: AnyPath, snapshot: messages.Snapshot) -> Snapshot:
    name = os.fsdecode(snapshot.name)
    return Snapshot(name, os.path.join(os.fsdecode(path), NAME.decode(), name), snapshot.made_ns)


async def create_snapshot(tree: ConnectedTree, path: AnyPath, name: str) -> Snapshot:
    """Create a snapshot of a directory that the user owns. It has the data of all closed files."""
    place = await tree.walk(path)
    directory = place.existing_directory()
    place.cluster.permissions.check_writable()
    nonce = tree.randomness.bytes(NONCE_BYTES)
    request = CreateOwnSnapshot(directory.inode, place.cluster.user.uid, os.fsencode(name), nonce)
    return _snapshot_of(path, await place.cluster.vfs.core.meta.call(request))


async def snapshots(tree: ConnectedTree, path: AnyPath) -> list[Snapshot]:
    """The snapshots of a directory, the oldest first."""
    place = await tree.walk(path)
    directory = place.existing_directory()
    await place.cluster.permissions.check(READ, directory)
    found: list[Snapshot] = []
    after = 0
    while True:
        page = await place.cluster.vfs.core.meta.call(ListOwnSnapshots(directory.inode, after))
        found += [_snapshot_of(path, listed.snapshot) for listed in page.snapshots]
        if not (after := page.after):
            return found


async def remove_snapshot(
    tree: ConnectedTree, path: AnyPath, name: str, *, yes: bool = False
) -> None:
    """Delete a snapshot of a directory that the user owns. ConfirmationRequiredError without
    ``yes=True``."""
    place = await tree.walk(path)
    directory = place.existing_directory()
    place.cluster.permissions.check_writable()
    if os.fsdecode(name) not in (snapshot.name for snapshot in await snapshots(tree, path)):
        raise TideError(Code.NO_ENTRY)
    loss = f"This deletes the snapshot {os.fsdecode(name)} of {os.fsdecode(path)}."
    require_consent([on_one_line(loss)], yes=yes)
    request = RemoveOwnSnapshot(directory.inode, place.cluster.user.uid, os.fsencode(name))
    await place.cluster.vfs.core.meta.call(request)
