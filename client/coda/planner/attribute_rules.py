"""The rules for attributes: each merges by itself, and the remote value wins a conflict."""

from typing import Any

from msgspec.structs import replace

from ....fs import acl
from ....fs.attributes import MODE_XATTR, Kind
from ....fs.messages.meta import RemoveXattr, SetAttributes, SetXattr
from ..disconnected.conflicts import Kind as ConflictKind
from .draft import Draft, ExposureError
from .placement import entry_of, report
from .units import Item

_SET = {"mode": "the permissions were", "uid": "the owner was", "gid": "the group was"}


def change_attributes(draft: Draft, item: Item) -> None:
    """SetAttributes, SetXattr and RemoveXattr."""
    inode = item.subject
    request = item.request
    now = draft.remote(item.subject)
    if now is None:
        is_revived = not all(pending.sets_attributes for pending in draft.ours.pending(inode))
        is_wanted = draft.local.is_linked(inode) and not is_directory_time(draft, item)
        if draft.number(inode) and is_wanted and not is_revived:
            detail = (
                "only its attributes were changed locally; another client removed or replaced it"
            )
            report(draft, ConflictKind.UPDATE_REMOVE, entry_of(draft, inode), detail)
        return
    try:
        if isinstance(request, SetAttributes):
            causes = _set_attributes(draft, request)
        else:
            assert isinstance(request, SetXattr | RemoveXattr)
            causes = _set_xattr(draft, request)
    except ExposureError as error:
        if draft.last_permissions(inode) == draft.permissions(now):  # a later change undoes it
            draft.retain_restriction(item)
            return
        causes = [f"the permissions were changed locally, and {error.detail}"]
    if causes:
        draft.retain_restriction(item)
        report(
            draft,
            ConflictKind.UPDATE_UPDATE,
            entry_of(draft, inode),
            "; ".join(causes)
            + (
                ": the remote values are kept"
                if isinstance(request, SetAttributes)
                else ": the remote value is kept"
            ),
        )


def is_directory_time(draft: Draft, item: Item) -> bool:
    """Whether a change only stands for the mtime that a temporary file has given its directory."""
    is_time = item.request == SetAttributes(item.subject, mtime_ns=item.change.time_ns)
    return is_time and draft.local.is_kind(item.subject, Kind.DIRECTORY)


def _set_attributes(draft: Draft, request: SetAttributes) -> list[str]:
    before = draft.base(request.inode).attributes
    now = draft.existing(request.inode)
    dropped: dict[str, Any] = {}
    causes = []
    for field in (*_SET, "atime_ns", "mtime_ns"):
        ours = getattr(request, field)
        theirs = getattr(now, field)
        if ours is None or theirs == getattr(before, field):
            continue
        dropped[field] = None
        if ours == theirs:
            draft.rebase(request.inode, **{field: ours})
        elif field in _SET:  # a remote time is no conflict: it dates the remote change
            shown = oct if field == "mode" else str
            causes.append(
                f"{_SET[field]} changed to {shown(ours)} locally, and to {shown(theirs)} remotely"
            )
    wanted = replace(request, **dropped)
    if not dropped or wanted != SetAttributes(request.inode):
        draft.set_attributes(wanted)
    return causes


def _set_xattr(draft: Draft, request: SetXattr | RemoveXattr) -> list[str]:
    base = draft.base(request.inode)
    now = draft.existing(request.inode)
    ours = request.value if isinstance(request, SetXattr) else None
    before = base.xattrs.get(request.name)
    theirs = draft.xattrs(now).get(request.name)
    is_same_mode = request.name != acl.ACCESS or base.attributes.mode == now.mode
    if theirs == ours and request.name != MODE_XATTR:
        return []
    if theirs != before or not is_same_mode:
        name = request.name.decode(errors="backslashreplace")
        return [f"another client changed the attribute {name} as well"]
    draft.set_xattr(request)
    return []
