"""Looks up the names of the cluster's users and groups on this machine."""

import grp
import os
import pwd
from collections.abc import Callable, Iterable
from contextlib import suppress

from ...fs.messages.people import People
from .pairing import LocalAccounts


def look_up(people: People) -> LocalAccounts:
    """Call it in a thread: the name service may use the network (nsswitch.conf(5))."""
    return LocalAccounts(
        os.geteuid(),
        os.getegid(),
        os.getgroups(),
        _ids_of((user.name for user in people.users), lambda name: pwd.getpwnam(name).pw_uid),
        _ids_of((group.name for group in people.groups), lambda name: grp.getgrnam(name).gr_gid),
    )


def _ids_of(names: Iterable[str], id_of: Callable[[str], int]) -> dict[str, int]:
    found = {}
    for name in names:
        with suppress(KeyError):
            found[name] = id_of(name)
    return found
