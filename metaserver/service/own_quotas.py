"""Answers GetOwnQuotas: the quotas that limit one user."""

from ...fs.errors import Code, TideError
from ...fs.messages.access import Access
from ...fs.messages.own_access import ANY_BUT_ROOT, ANY_USER
from ...fs.messages.quotas import OWN_GROUPS_MAX, GetOwnQuotas, Owner, OwnerKind, OwnQuotas
from ...fs.permissions import SUPERUSER
from ..state.machine import State
from ..state.operations.checks import check_owner
from ..state.quota_reads import quota_of
from ..state.snapshot_reads import live_inode_for
from ..state.volume_rules import check_read


def own_quotas(state: State, request: GetOwnQuotas, access: Access | None) -> OwnQuotas:
    """``access``: the limits of the machine that asks; None: it has none."""
    if len(request.groups) > OWN_GROUPS_MAX:
        raise TideError(Code.INVALID, f"more than {OWN_GROUPS_MAX} groups")
    for number in (request.uid, *request.groups):
        check_owner(number, number)
    uids, gids = {request.uid}, {*request.groups}
    if access is not None and access.uid == ANY_BUT_ROOT:
        uids, gids = uids - {SUPERUSER}, gids - {SUPERUSER}
    elif access is not None and access.uid != ANY_USER:
        uids, gids = {access.uid}, {*access.groups}
    volume = state.volume_of(live_inode_for(state, request.inode))
    check_read(state.tables, volume.root, of_entries=True)
    shared = [Owner(volume.root, OwnerKind.GROUP, gid) for gid in sorted(gids)]
    shared.append(Owner(volume.root, OwnerKind.VOLUME, 0))
    owners = [Owner(volume.root, OwnerKind.USER, uid) for uid in uids]
    owners += [owner for owner in shared if any(state.tables.quotas.limit(owner))]
    return OwnQuotas(volume.name, [quota_of(state.tables, owner) for owner in owners])
