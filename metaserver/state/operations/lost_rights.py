"""Withdraws the rights that a recovery has brought back, as the chunkservers report them.

A chunkserver knows only that a machine or a user has changed, not how. So its report can suspend,
but never grant, and an administrator gives the rights again.
"""

from collections.abc import Iterable
from contextlib import suppress

from msgspec.structs import replace

from ....fs.errors import TideError
from ..effects import AccessChanged, Context
from ..entries import RepeatRevocations
from ..tables.catalog import Tables
from .access import check_no_member, remove_machine
from .people import put_with_machines
from .registry import unconditional

INDEX_END = 1 << 62
"""Above every log index. A later change can exceed each index below it."""


def last_changes(tables: Tables) -> dict[int, int]:
    """The ``changed_index`` of each machine by number, and of each user by negated id. A machine
    with servers has no limits."""
    machines = {one.number: one.changed_index for one in tables.accesses.all() if not one.servers}
    return machines | {-user.uid: user.changed_index for user in tables.people.users()}


def lost_changes(tables: Tables, reported: Iterable[tuple[int, int]]) -> dict[int, int]:
    """The reported changes that the state lacks, in the form of ``last_changes``."""
    known = last_changes(tables)
    return {
        subject: index
        for subject, index in sorted(reported)
        if known.get(subject, index) < index < INDEX_END
    }


@unconditional(RepeatRevocations)
def repeat_revocations(tables: Tables, request: RepeatRevocations, context: Context) -> None:
    """Apply ``RepeatRevocations``."""
    for number in request.numbers:
        if (found := tables.accesses.get(number)) is not None:
            with suppress(TideError):
                check_no_member(tables, found)
                remove_machine(tables, found)
    lost = lost_changes(tables, request.changed)
    suspended = []
    for access in list(tables.accesses.all()):
        if index := lost.get(access.number):
            tables.accesses.put(replace(access, changed_index=index, is_suspended=True))
            suspended.append(access.number)
    for user in list(tables.people.users()):
        if index := lost.get(-user.uid):
            after = replace(user, changed_index=index, is_suspended=not user.is_removed)
            suspended += put_with_machines(tables, after)
    context.effects.append(AccessChanged(tuple(suspended)))
