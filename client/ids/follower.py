"""Keeps the id map of a client current, and stores it for a mount that starts offline."""

import logging
import math
from collections.abc import Callable
from contextlib import closing
from typing import TYPE_CHECKING

import msgspec
import trio

from ...fs.errors import TideError
from ...fs.imports import on_demand
from ...fs.limits import PEOPLE_POLL_MS
from ...fs.messages.own_access import ANY_BUT_ROOT, OwnAccess
from ...fs.messages.people import ListPeople
from ...fs.ports.disk import Disk
from ...fs.ports.replace_file import replace_file
from ..servers.metaserver import MetaClient
from ..servers.retry import time_limit
from .id_map import UNMAPPED, IdMap

if TYPE_CHECKING:
    from . import local_accounts, pairing
else:
    local_accounts = on_demand(".local_accounts", __package__)
    pairing = on_demand(".pairing", __package__)

log = logging.getLogger(__name__)

PATH = "ids"
RETRY_MS = 1_000


class _Stored(msgspec.Struct, frozen=True):
    access: OwnAccess
    ids: IdMap


async def current_ids(meta: MetaClient) -> IdMap:
    """The id map for the access that a client knows. Raises TideError."""
    access = meta.access.now
    if access.gid is None and access.uid != ANY_BUT_ROOT:
        return UNMAPPED
    people = await meta.call(ListPeople())
    named = pairing.relevant(access, people)
    local = await trio.to_thread.run_sync(local_accounts.look_up, named, abandon_on_cancel=True)
    return pairing.id_map_of(access, people, local)


class IdFollower:
    """The id map of one client. Only the edge starts and runs it."""

    def __init__(self, meta: MetaClient, disk: Disk | None) -> None:
        """``disk``: the cache directory, in a mode that can work offline."""
        self.ids = UNMAPPED
        self.access = meta.access
        self.on_change: list[Callable[[], None]] = []
        """Called when ``ids`` has changed."""
        self._meta = meta
        self._disk = disk
        self._waiting = trio.lowlevel.ParkingLot()
        self._followed = OwnAccess()
        """The access from which ``ids`` was built."""

    async def start(self, timeout_ms: int) -> None:
        """Get the first map: from the servers, or else from the cache directory. Raises
        TideError."""
        stored = await self._load()
        if stored is not None:
            self._followed, self.ids = stored.access, stored.ids
            if not self._meta.session:
                self.access.learn(stored.access)
                return
        try:
            with time_limit(timeout_ms, lambda: "the users and groups of the cluster"):
                await self._refresh()
        except TideError:
            if stored is None:
                raise

    async def run(self) -> None:
        """Follow changes until cancelled. No notice reports a new account to a shared machine."""
        self.access.on_change.append(self._wake)
        while True:
            if self._followed == self.access.now:
                is_shared = self._followed.uid == ANY_BUT_ROOT
                with trio.move_on_after(PEOPLE_POLL_MS / 1000 if is_shared else math.inf):
                    await self._waiting.park()
            try:
                await self._refresh()
            except TideError as error:
                log.debug("the id map is not refreshed: %s", error)
                await trio.sleep(RETRY_MS / 1000)

    def _wake(self) -> None:
        self._waiting.unpark_all()

    async def _refresh(self) -> None:
        new = _Stored(self.access.now, await current_ids(self._meta))
        old = _Stored(self._followed, self.ids)
        self._followed, self.ids = new.access, new.ids
        for changed in self.on_change if new.ids != old.ids else ():
            changed()
        if self._disk is not None and new != old:
            try:
                await replace_file(self._disk, PATH, [msgspec.json.encode(new)])
            except TideError as error:
                log.warning("cannot store %s in the cache directory: %s", PATH, error)

    async def _load(self) -> _Stored | None:
        if self._disk is None or not self._disk.exists(PATH):
            return None
        try:
            with closing(self._disk.open(PATH)) as file:
                return msgspec.json.decode(await file.read(0, file.size()), type=_Stored)
        except (TideError, msgspec.DecodeError) as error:
            log.warning("%s in the cache directory is damaged, and is replaced: %s", PATH, error)
            return None
