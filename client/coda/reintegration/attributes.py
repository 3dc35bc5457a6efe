"""Three-way merge of attributes: as they were, as they are on the servers, as they are wanted here.

Pure.
"""

from typing import Any

from msgspec.structs import replace

from ....fs.attributes import Attributes
from ....fs.messages.meta import SetAttributes

_SET = {"mode": "the permissions were", "uid": "the owner was", "gid": "the group was"}


def merged(
    request: SetAttributes, before: Attributes, now: Attributes, time_ns: int
) -> tuple[SetAttributes | None, list[str]]:
    """What is left to be set, None: nothing; and a sentence for each attribute that others have set
    to something else.

    Theirs stays then. A time that others have changed is that of their change, and stays as well.
    ``time_ns``: when the attributes were changed here.
    """
    wanted: dict[str, Any] = {}
    conflicts = []
    for field, what in _SET.items():
        ours, theirs = getattr(request, field), getattr(now, field)
        if ours is None or ours == theirs:
            continue
        if theirs == getattr(before, field):
            wanted[field] = ours
        else:
            shown = "{:#o}" if field == "mode" else "{}"
            conflicts.append(
                f"{what} changed to {shown.format(ours)} here, and to {shown.format(theirs)} by"
                " others"
            )
    for field, is_now in (("atime_ns", request.atime_now), ("mtime_ns", request.mtime_now)):
        time = time_ns if is_now else getattr(request, field)
        if time not in (None, getattr(now, field)) and getattr(before, field) == getattr(
            now, field
        ):
            wanted[field] = time
    if not wanted and not request.kill_privileges:
        return None, conflicts
    return SetAttributes(
        request.inode, **wanted, kill_privileges=request.kill_privileges
    ), conflicts


def with_old_bytes(now: Attributes, before: Attributes) -> Attributes:
    """What is known of a file after a change of its other attributes. Changes of its bytes by
    others stay unknown until they are merged.

    The servers never had this state. It is dated back, so that their next reply counts as news and
    does not look like a mark (``was_only_marked``)."""
    if now.data_version == before.data_version:
        return now
    return replace(
        now,
        change=now.change - 1,
        ctime_ns=now.ctime_ns - 1,
        size=before.size,
        stored_bytes=before.stored_bytes,
        mtime_ns=before.mtime_ns,
        data_version=before.data_version,
    )


def changed_permissions(before: Attributes, now: Attributes) -> dict[str, int]:
    """The new values of mode, owner and group, as far as they have changed."""
    return {one: getattr(now, one) for one in _SET if getattr(now, one) != getattr(before, one)}


def at_version(now: Attributes, change: int, data_version: int) -> Attributes:
    """An inode as a batch has left it, from attributes that may be newer."""
    # A later change by others must not look like a mark: see ``was_only_marked``.
    ctime_ns = now.ctime_ns - (now.change != change)
    return replace(now, ctime_ns=ctime_ns, change=change, data_version=data_version)


def may_still_write(before: Attributes, now: Attributes) -> bool:
    """Whether who could write before may do so now.

    The kernel checks permissions, not the servers, and the log does not say which user has made a
    change. It is taken to be the first of owner, group and others who could write.
    """
    if (before.mode, before.uid, before.gid) == (now.mode, now.uid, now.gid):
        return True
    if before.mode & 0o200:
        bits = 0o200 if now.uid == before.uid else 0o020 if now.gid == before.gid else 0o002
    elif before.mode & 0o020:
        bits = 0o020 if now.gid == before.gid else 0o002
    else:
        bits = 0o002 if before.mode & 0o002 else 0
    return not bits or bool(now.mode & bits)
