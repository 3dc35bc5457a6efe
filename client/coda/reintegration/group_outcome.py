"""Records in the journal that the servers have applied a group (`group_sender.py`)."""

from __future__ import annotations

from msgspec.structs import replace

from ....fs.attributes import Attributes
from ....fs.messages.modlog import Reintegrated
from ..disconnected.inode_numbers import Numbers
from ..disconnected.local import Local
from ..disconnected.records import Base, Sending, SentGroup
from .attributes import at_version, with_old_bytes
from .questions import Questions


async def note_applied(
    local: Local,
    numbers: Numbers,
    questions: Questions,
    sending: Sending,
    effect: SentGroup,
    reply: Reintegrated,
) -> dict[int, Base | None]:
    """Remove the changes of the group from the log. Return the bases of the inodes that have no
    further changes. The caller commits."""
    log, tree = local.log, local.tree
    versions = {there: (change, data_version) for there, change, data_version in reply.versions}
    now = await questions.attributes({there: there for there in versions})

    def after_batch(inode: int, there: int) -> Attributes | None:
        known = tree.inode(inode)
        attributes = now.get(there) or (known and known.attributes())
        if not attributes or there not in versions:
            return None
        return replace(at_version(attributes, *versions[there]), inode=inode)

    for inode, there, *_ in effect.files:
        earlier = numbers.here(there)
        if earlier != inode and numbers.there(earlier) == there:
            numbers.add(
                earlier, earlier
            )  # the new file takes over the number of the file that it replaced
        numbers.add(inode, there)
    changes = {number: log.change(number) for number in sending.changes}
    lost = {inode for change in changes.values() for inode in (change.target, change.displaced)}
    for inode in lost - {0, *(file[0] for file in effect.files)}:
        there = numbers.there(inode)
        _note_lost_name(local, inode, now.get(there) if numbers.here(there) == inode else None)
    for directory, own in effect.names:
        attributes = after_batch(directory, numbers.there(directory))
        if attributes is None or not log.rebase_directory(directory, attributes, own):
            tree.not_complete(directory)
    settled: dict[int, Base | None] = {}
    for inode, there, parent, name in effect.files:
        attributes = after_batch(inode, there)
        if attributes is not None and log.touches(inode):
            log.rebase(attributes, (parent, name))
        elif attributes is not None:
            settled[inode] = Base(attributes)
    for number, change in changes.items():
        settled |= log.done(number, change)
    return settled


def _note_lost_name(local: Local, inode: int, now: Attributes | None) -> None:
    """Update the base of a file that has lost a name. ``now``: its remote attributes, if it
    exists."""
    base, known = local.log.base(inode), local.tree.inode(inode)
    if base is not None and now is not None:
        local.log.rebase(with_old_bytes(replace(now, inode=inode), base.attributes))
    elif base is not None and known is not None:
        local.log.rebase(known.attributes())
