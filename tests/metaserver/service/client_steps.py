"""Builds a lock request, lists sessions, and waits for their end."""

from tidefs.fs.limits import LOCK_END
from tidefs.fs.messages.clients import ListClients
from tidefs.fs.messages.locks import LockKind, SetLock

from ..live import eventually


def lock(inode):
    return SetLock(inode, LockKind.WHOLE, 1, True, 0, LOCK_END, False, 1)


async def listed(admin):
    return {one.session: one for one in (await admin.call(ListClients(0, 100))).sessions}


async def wait_ended(admin, session):
    async def has_ended():
        return session not in await listed(admin)

    await eventually(has_ended)
