"""Builds the id map of a machine from its access, the cluster's people and the local accounts.
Does no I/O."""

from collections.abc import Collection, Iterable, Mapping
from itertools import count
from typing import NamedTuple

from ...fs.messages.own_access import OwnAccess
from ...fs.messages.people import People
from ...fs.permissions import SUPERUSER
from .id_map import IdMap, OwnUser

SPARE_IDS = range(2_000_000_000, 2_100_000_000)
"""For ids that must not appear as themselves. They are below 2^31, which some programs need, and
above the ranges of containers (systemd's UIDS-GIDS.md)."""


class LocalAccounts(NamedTuple):
    """``uid``, ``gid`` and ``groups``: those of this process. ``uids`` and ``gids``: the local ids
    for the names of the cluster that exist here."""

    uid: int
    gid: int
    groups: Collection[int]
    uids: Mapping[str, int]
    gids: Mapping[str, int]


def relevant(access: OwnAccess, people: People) -> People:
    """The users and groups that may be paired by name."""
    if access.gid is None:
        return People([user for user in people.users if not user.is_removed], people.groups)
    return People([], [group for group in people.groups if group.gid in access.groups])


def id_map_of(access: OwnAccess, people: People, local: LocalAccounts) -> IdMap:
    """The map of a personal or a shared machine."""
    named = relevant(access, people)
    users = [(local.uids[one.name], one.uid) for one in named.users if one.name in local.uids]
    groups = [(local.gids[one.name], one.gid) for one in named.groups if one.name in local.gids]
    if access.gid is None:
        return IdMap(
            _shared(users, [user.uid for user in people.users]),
            _shared(groups, [group.gid for group in people.groups]),
        )
    own_groups = frozenset({access.gid, *access.groups})
    pairs = _one_to_one(
        [(local.gid, access.gid), *(pair for pair in groups if pair[0] in local.groups)]
    )
    unpaired = own_groups.difference(pairs.values())
    # The kernel must not take the user for a member of a cluster's group with the same number.
    taken = {*own_groups, *(group.gid for group in people.groups), *local.groups, local.gid}
    pairs |= _spares(set(local.groups) - pairs.keys(), taken)
    own = OwnUser(access.uid, access.gid, own_groups, unpaired)
    return IdMap(_permutation({local.uid: access.uid}), _permutation(pairs), own)


def _shared(named: Iterable[tuple[int, int]], cluster_ids: Collection[int]) -> dict[int, int]:
    """Each id of the cluster's table gets the local id of its name, or else a spare one."""
    pairs = _one_to_one(pair for pair in named if pair[0] != SUPERUSER)
    spares = _spares(set(cluster_ids).difference(pairs.values()), {*pairs, *cluster_ids})
    return _permutation(pairs | {spare: number for number, spare in spares.items()})


def _one_to_one(pairs: Iterable[tuple[int, int]]) -> dict[int, int]:
    """The pairs, except those that repeat an id of an earlier one."""
    found: dict[int, int] = {}
    taken: set[int] = set()
    for local, cluster in pairs:
        if local not in found and cluster not in taken:
            found[local] = cluster
            taken.add(cluster)
    return found


def _spares(numbers: Iterable[int], taken: set[int]) -> dict[int, int]:
    """A spare id for each number, which normally ends with the digits of that number."""
    found = {}
    for number in sorted(numbers):
        candidates = (SPARE_IDS[at % len(SPARE_IDS)] for at in count(number))
        found[number] = next(spare for spare in candidates if spare not in taken)
        taken.add(found[number])
    return found


def _permutation(pairs: dict[int, int]) -> dict[int, int]:
    """Complete one-to-one pairs: the end of each chain of pairs is mapped to its start. So one pair
    becomes a swap."""
    before = {cluster: local for local, cluster in pairs.items()}
    closed = dict(pairs)
    for end in before.keys() - pairs.keys():
        start = end
        while start in before:
            start = before[start]
        closed[end] = start
    return {local: cluster for local, cluster in closed.items() if local != cluster}
