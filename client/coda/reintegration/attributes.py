"""Three-way merge of the base, remote and local attributes of an inode. Pure."""

from collections.abc import Container
from typing import Any

from msgspec.structs import replace

from ....fs.attributes import Attributes
from ....fs.messages.meta import SetAttributes

_SET = {"mode": "the permissions were", "uid": "the owner was", "gid": "the group was"}


def merged(
    request: SetAttributes, before: Attributes, now: Attributes, time_ns: int
) -> tuple[SetAttributes | None, list[str]]:
    """Return the request that remains to be sent (None: nothing), and a message for each attribute
    that another client has set to a different value.

    The remote value wins such a conflict. A remotely changed timestamp is retained too, because it
    dates the remote change. ``time_ns``: the time of the local change.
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
                f"{what} changed to {shown.format(ours)} locally, and to {shown.format(theirs)}"
                " remotely"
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


def with_base_data(now: Attributes, before: Attributes) -> Attributes:
    """The attributes to record after a change that did not affect a file's data. Remote data
    changes stay hidden until they are merged.

    The servers never had this state. It is backdated, so that their next reply counts as newer and
    does not look like a mark (``was_only_invalidated``).
    """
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


def at_version(
    now: Attributes, change: int, data_version: int, times_ns: Container[int]
) -> Attributes:
    """The attributes of an inode right after a batch, derived from possibly newer attributes.
    ``times_ns``: the times of the batch's changes, which the servers store as ctime."""
    # A later remote change must not look like a mark, and a later mark must not look like a change:
    # see ``was_only_invalidated``.
    is_changed = now.change != change and now.ctime_ns not in times_ns
    ctime_ns = now.ctime_ns - is_changed
    return replace(now, ctime_ns=ctime_ns, change=change, data_version=data_version)


def may_still_write(before: Attributes, now: Attributes) -> bool:
    """Whether the user who could write at ``before`` can still write at ``now``.

    The kernel checks permissions, not the servers, and the log does not record which user made a
    change. The user is assumed to be the first of owner, group and others with write permission.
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
