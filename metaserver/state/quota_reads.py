"""Read requests about quotas. Does no I/O."""

from collections.abc import Callable, Iterator
from itertools import islice

from ...fs.errors import Code, TideError
from ...fs.messages.leases import Scope
from ...fs.messages.quotas import ListQuotas, Owner, OwnerKind, Quota, Quotas, Used, charged_owners
from ...fs.messages.volumes import VolumeState
from ...fs.process.quantities import format_size
from .keys import NUMBER_MAX
from .tables.catalog import Tables
from .tables.inode import Inode

LISTED_AT_ONCE = 1_000
REPORTED_MAX = 10
"""The number of owners that the status lists. One further note counts the others."""


def require_volume(tables: Tables, volume: int) -> None:
    """Raise NO_ENTRY unless a number from a client identifies a volume."""
    if not 0 < volume <= NUMBER_MAX:
        raise TideError(Code.NO_ENTRY, f"volume {volume}")
    tables.volumes.require(volume)


def quota_of(tables: Tables, owner: Owner) -> Quota:
    """The usage and the limits of an owner."""
    used = tables.quotas.used(owner)
    limit = tables.quotas.own_limit(owner)
    amounts = used.stored_bytes, limit.stored_bytes, used.inodes, limit.inodes
    return Quota(owner.kind, owner.id, *amounts, *tables.quotas.default_for(owner))


def list_quotas(tables: Tables, request: ListQuotas) -> Quotas:
    """Answer ``ListQuotas``."""
    volume = request.volume
    require_volume(tables, volume)
    if not all(0 <= number <= NUMBER_MAX for number in request.after or ()):
        raise TideError(Code.INVALID, f"no page of quotas ends with {request.after}")
    after = None if request.after is None else Owner(volume, *request.after)
    using = islice(tables.owners.owners(volume, after), LISTED_AT_ONCE + 1)
    limited = (owner for owner in tables.quotas.limits_in(volume) if after is None or owner > after)
    owners = sorted({*using, *limited})
    page = [quota_of(tables, owner) for owner in owners[:LISTED_AT_ONCE]]
    return Quotas(page, more=len(owners) > LISTED_AT_ONCE)


def scope_of(tables: Tables, inode: int) -> Scope:
    """The volume of an inode, and the kinds of quotas in that volume."""
    volume = tables.inodes.require(inode).volume
    return Scope(volume, tables.quotas.kinds_in(volume))


def free_bytes_of_owners(
    tables: Tables, inode: Inode, spare: Callable[[Owner], Used]
) -> int | None:
    """How much the quotas of its user and its group let a file grow; None: they set no limit.
    ``spare`` returns the usage that is given up on demand."""
    quotas = tables.quotas
    _, *owners = charged_owners(inode.volume, inode.uid, inode.gid)
    free = [
        max(0, bytes_max - quotas.used(owner).minus(spare(owner)).stored_bytes)
        for owner in owners
        if (bytes_max := quotas.limit(owner).stored_bytes)
    ]
    return min(free, default=None)


def owner_notes(tables: Tables, nearly: float) -> Iterator[str]:
    """Yield status notes on the users and groups that have used this fraction of a quota."""
    quotas = tables.quotas
    full = []
    for owner, limit in quotas.limited():
        if tables.volume_states.of(owner.volume) is VolumeState.MOVED:
            continue
        used = quotas.used(owner)
        if 0 < limit.stored_bytes * nearly <= used.stored_bytes:
            amounts = f"{format_size(used.stored_bytes)} of {format_size(limit.stored_bytes)}"
            full.append((owner, amounts))
        elif 0 < limit.inodes * nearly <= used.inodes:
            full.append((owner, f"{used.inodes:,} of {limit.inodes:,} files"))
    for owner, amounts in full[:REPORTED_MAX]:
        yield (
            f"the quota of {quotas.name_of(owner, _name_of(tables, owner))} is nearly used,"
            f" {amounts}:"
            " delete something, or raise it with `tidefs quota set`"
        )
    if len(full) > REPORTED_MAX:
        yield f"{len(full) - REPORTED_MAX:,} more quotas are nearly used: see `tidefs quota list`"


def _name_of(tables: Tables, owner: Owner) -> str:
    return tables.people.all().names(OwnerKind(owner.kind)).get(owner.id, "")
