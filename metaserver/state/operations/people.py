"""Operations on users and groups. A personal machine's access has a copy of its user's groups,
which these operations keep current, so a request needs no lookup."""

import re
from collections.abc import Collection
from itertools import count
from zlib import crc32

from msgspec.structs import replace

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.access import Access
from ....fs.messages.base import Done, Message
from ....fs.messages.people import AddPerson, NamedGroup, NewId, Person, RemovePerson, SetGroups
from ....fs.replicated_limits import (
    GROUPS_OF_USER_MAX,
    PEOPLE_MAX,
    PERSON_ID_MAX,
    PERSON_NAME_MAX,
)
from ..effects import AccessChanged, Context
from ..tables.catalog import Tables
from .access import change_index, remove_machine
from .registry import Perform, operation

CHOSEN_IDS = range(20_000, 60_000)
"""Within what Debian Policy 9.2.2 leaves to ordinary accounts, far above those of a laptop."""
_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9._-]*")


@operation(AddPerson)
def add_person(tables: Tables, request: AddPerson, payload: Buffer) -> Perform:
    """Apply ``AddPerson``. A removed user who is added again has the former id, and its files."""
    name = request.user.name
    uids = {user.name: user.uid for user in tables.people.users()}
    uid = _id_for(request.user, uids, _holders(uids), "user")
    before = tables.people.user(name)
    if before is not None and not before.is_removed:
        raise TideError(
            Code.EXISTS, f"the user {name} exists: `tidefs user set` changes the groups"
        )
    gids = _gids(tables, [NewId(name, request.gid or uid), *request.groups])
    if before is None and gids[name] in (group.gid for group in tables.people.groups()):
        raise TideError(Code.EXISTS, f"{name} is the name of a group: choose another for the user")
    return _put(tables, Person(name, uid, gids[name], tuple(sorted(gids.values()))), gids)


@operation(SetGroups)
def set_groups(tables: Tables, request: SetGroups, payload: Buffer) -> Perform:
    """Apply ``SetGroups``."""
    user = _existing(tables, request.name)
    gids = _gids(tables, [NewId(user.name), *request.groups])
    groups = tuple(sorted(gids.values()))
    return _put(tables, replace(user, groups=groups, is_suspended=False), gids)


@operation(RemovePerson)
def remove_person(tables: Tables, request: RemovePerson, payload: Buffer) -> Perform:
    """Apply ``RemovePerson``."""
    user = _existing(tables, request.name)

    def perform(context: Context) -> Message:
        for access in _machines_of(tables, user):
            remove_machine(tables, access)
        removed = replace(user, groups=(user.gid,), is_removed=True, is_suspended=False)
        tables.people.put_user(replace(removed, changed_index=change_index(user, context)))
        context.effects.append(AccessChanged())
        return Done()

    return perform


def _put(tables: Tables, user: Person, gids: dict[str, int]) -> Perform:
    def perform(context: Context) -> Message:
        for name, gid in gids.items():
            tables.people.put_group(NamedGroup(name, gid))
        if (before := tables.people.user(user.name)) == user:
            return user
        after = replace(user, changed_index=change_index(before, context))
        context.effects.append(AccessChanged(tuple(put_with_machines(tables, after))))
        return after

    return perform


def put_with_machines(tables: Tables, user: Person) -> list[int]:
    """Store a user, and the copies in the accesses of its machines. Returns their numbers."""
    tables.people.put_user(user)
    machines = _machines_of(tables, user)
    for access in machines:
        tables.accesses.put(
            replace(access, groups=list(user.groups), is_user_suspended=user.is_suspended)
        )
    return [access.number for access in machines]


def _machines_of(tables: Tables, user: Person) -> list[Access]:
    return [one for one in tables.accesses.all() if one.is_personal and one.uid == user.uid]


def _existing(tables: Tables, name: str) -> Person:
    _check_name(name, "user")
    user = tables.people.user(name)
    if user is None or user.is_removed:
        raise TideError(Code.NO_ENTRY, f"the cluster has no user {name}: see `tidefs user list`")
    return user


def _gids(tables: Tables, wanted: list[NewId]) -> dict[str, int]:
    """The ids of existing and of new groups, by name."""
    if len(wanted) > GROUPS_OF_USER_MAX:
        raise TideError(Code.INVALID, f"a user is in at most {GROUPS_OF_USER_MAX} groups")
    known = {group.name: group.gid for group in tables.people.groups()}
    holders = _holders(known)
    for group in wanted:
        gid = known[group.name] = _id_for(group, known, holders, "group")
        holders[gid] = group.name
    return {group.name: known[group.name] for group in wanted}


def _holders(known: dict[str, int]) -> dict[int, str]:
    return {number: name for name, number in known.items()}


def _id_for(wanted: NewId, known: dict[str, int], holders: dict[int, str], kind: str) -> int:
    """The id of an existing name, or else a free one."""
    name, number = wanted.name, wanted.number
    _check_name(name, kind)
    is_valid = 0 < number <= PERSON_ID_MAX
    if wanted.is_required and known.get(name) != number:
        if not is_valid:
            raise TideError(Code.INVALID, f"the id of a {kind} is 1 to {PERSON_ID_MAX}")
        if holder := name if name in known else holders.get(number):
            raise TideError(Code.EXISTS, f"the {kind} {holder} has the id {known[holder]}")
    if name in known:
        return known[name]
    if len(known) >= PEOPLE_MAX:
        raise TideError(Code.NO_SPACE, f"a cluster has at most {PEOPLE_MAX:,} {kind}s")
    return number if is_valid and number not in holders else _chosen_id(name, holders)


def _chosen_id(name: str, taken: Collection[int]) -> int:
    """Derived from the name, so that a mirror or a restored copy of the files, whose users are
    added in another order, gives nobody another's files."""
    ids = (CHOSEN_IDS[at % len(CHOSEN_IDS)] for at in count(crc32(name.encode())))
    return next(number for number in ids if number not in taken)


def _check_name(name: str, kind: str) -> None:
    if len(name) > PERSON_NAME_MAX or not _NAME.fullmatch(name) or name == "root":
        raise TideError(
            Code.INVALID,
            f"{name[: 2 * PERSON_NAME_MAX]!r} cannot be the name of a {kind}: it has 1 to"
            f" {PERSON_NAME_MAX} letters, digits and . _ -, begins with a letter, and is not root",
        )
