"""Records in the journal that the servers have applied a group (`group_sender.py`)."""

from __future__ import annotations

from msgspec.structs import replace

from ....fs.attributes import Attributes
from ....fs.messages.modlog import Reintegrated
from ..disconnected.inode_numbers import InodeNumbers
from ..disconnected.local import Local
from ..disconnected.offline_log import OfflineLog
from ..disconnected.records import Base, Sending, SentGroup
from .attributes import at_version, with_base_data
from .queries import Queries


async def note_applied(
    local: Local,
    numbers: InodeNumbers,
    queries: Queries,
    sending: Sending,
    effect: SentGroup,
    reply: Reintegrated,
) -> dict[int, Base | None]:
    """Remove the changes of the group from the log. Return the bases of the inodes that have no
    further changes. The caller commits."""
    log, tree = local.log, local.tree
    versions = {remote: (change, data_version) for remote, change, data_version in reply.versions}
    now = await queries.attributes({remote: remote for remote in versions})
    changes = {number: log.change(number) for number in sending.changes}
    times_ns = {change.time_ns for change in changes.values()}

    def after_batch(inode: int, remote: int) -> Attributes | None:
        known = tree.inode(inode)
        attributes = now.get(remote) or (known and known.attributes())
        if not attributes or remote not in versions:
            return None
        return replace(at_version(attributes, *versions[remote], times_ns), inode=inode)

    _renumber(log, numbers, effect)
    lost = {inode for change in changes.values() for inode in (change.target, change.displaced)}
    for inode in lost - {0, *(file[0] for file in effect.files)}:
        remote = numbers.to_remote(inode)
        _note_lost_name(
            local, inode, now.get(remote) if numbers.to_local(remote) == inode else None
        )
    for directory, own in effect.names:
        attributes = after_batch(directory, numbers.to_remote(directory))
        if attributes is None or not log.rebase_directory(directory, attributes, own):
            tree.mark_incomplete(directory)
    settled: dict[int, Base | None] = {}
    for inode, remote, parent, name in effect.files:
        attributes = after_batch(inode, remote)
        if attributes is not None and log.touches(inode):
            log.rebase(attributes, (parent, name))
        elif attributes is not None:
            settled[inode] = Base(attributes)
    for number, change in changes.items():
        settled |= log.done(number, change)
    return settled


def _renumber(log: OfflineLog, numbers: InodeNumbers, effect: SentGroup) -> None:
    """Map the local files of a group to the remote files that now have their contents."""
    inodes = [file[0] for file in effect.files]
    former = [numbers.to_remote(inode) for inode in inodes if not numbers.is_local_only(inode)]
    for inode, remote, *_ in effect.files:
        earlier = numbers.to_local(remote)
        if earlier != inode and numbers.to_remote(earlier) == remote:
            # The new file takes over the number of the file that it replaced.
            numbers.add(earlier, earlier)
        numbers.add(inode, remote)
    for remote in former:
        if numbers.to_remote(numbers.to_local(remote)) != remote:
            numbers.add(log.next_inode(), remote)  # two files need two local numbers


def _note_lost_name(local: Local, inode: int, now: Attributes | None) -> None:
    """Update the base of a file that has lost a name. ``now``: its remote attributes, if it
    exists."""
    base, known = local.log.base(inode), local.tree.inode(inode)
    if base is not None and now is not None:
        local.log.rebase(with_base_data(replace(now, inode=inode), base.attributes))
    elif base is not None and known is not None:
        local.log.rebase(known.attributes())
