"""The part of the replay rule that compares permissions, for `exposure.py` and `rule.py`. Does no
I/O.

Both sides are authors. This mount may have written under permissions that another client has since
widened. Another client may have written under permissions that this mount's log widens.
"""

from msgspec.structs import replace

from ...fs import acl
from ...fs.attributes import Attributes, Kind
from ...fs.messages.meta import SetAttributes
from ..merge.permissions import FIELDS, Permissions, may_still_write
from .decisions import DecisionFacts

OTHERS = 0o077
"""The bits of a mode for the group and for all other users. With an ACL they limit its entries."""


def permissions_of(attributes: Attributes) -> Permissions:
    """Without the ACL: a log does not record it. A change of its entries applies only to a file
    that nothing else has touched (``Rule._change_xattr``)."""
    return Permissions.of(attributes, {})


def has_more_readers(now: Attributes, before: Attributes) -> bool:
    return permissions_of(now).exceeds(permissions_of(before))


def merged_permissions(
    request: SetAttributes, before: Attributes, now: Attributes, *, is_limited: bool
) -> SetAttributes:
    """A request that was made at ``before``, for an inode that is at ``now``.

    A field that both sides have changed keeps the value of the other client, without the readers
    that this mount has excluded. ``is_limited``: the inode must get no readers beyond its present
    ones.
    """
    base = permissions_of(before)
    theirs = permissions_of(now)
    ours = base.after(request)
    disputed = {field: None for field in FIELDS if getattr(theirs, field) != getattr(base, field)}
    merged = theirs.after(replace(request, **disputed))
    if is_limited and merged._replace(mode=merged.within(theirs)).exceeds(theirs):
        merged = merged._replace(uid=theirs.uid, gid=theirs.gid)  # no mode excludes an owner
    merged = merged._replace(mode=merged.within(ours))
    if is_limited:
        merged = merged._replace(mode=merged.within(theirs))
    return replace(
        request,
        mode=None if request.mode is None and merged.mode == theirs.mode else merged.mode,
        uid=None if request.uid is None else merged.uid,
        gid=None if request.gid is None else merged.gid,
    )


def may_merge(
    ours: list[Attributes], theirs: Attributes, parent: Attributes, facts: DecisionFacts
) -> bool:
    """Whether the directory of another client may receive the entries of a new one. ``ours``: all
    versions of the new directory in the log."""
    if theirs.kind is not Kind.DIRECTORY or theirs.caching:
        return False
    if not may_still_write(ours[0], theirs):
        return False
    if not (theirs.has_xattrs or ours[0].has_xattrs):
        return not any(has_more_readers(theirs, version) for version in ours)
    # ACLs are not compared entry by entry: both directories must have inherited the same.
    default = facts.xattr(parent, acl.DEFAULT)
    inherited = None if default is None else acl.decode(default)
    _, access, _ = acl.initial_permissions(ours[0].mode, 0, inherited, is_directory=True)
    return (
        facts.xattr(theirs, acl.DEFAULT) == default
        and facts.xattr(theirs, acl.ACCESS) == (acl.encode(access) if access else None)
        and all((own.mode, own.gid) == (theirs.mode, theirs.gid) for own in ours)
    )
