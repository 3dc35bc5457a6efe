"""Stores the metaservers that a machine has discovered, in the file ``members``.

The file is a hint. Several processes may write it, each with its own view of the group, so a view
is merged into the file and never replaces it. A missing or damaged file counts as empty. The user
of a stored address must check the cluster id of the server that answers there.
"""

import logging
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path

import msgspec
import trio

from ..errors import TideError
from ..messages.known_members import FILE, KnownMembers, decode, known_members_of
from ..messages.raft import Configuration
from ..ports.disk import Disk
from ..ports.replace_file import replace_file, temporary_path

RETRY_S = 60

log = logging.getLogger(__name__)


def read_known_members(directories: Iterable[Path]) -> KnownMembers:
    """Read and merge the files in these directories; a later file takes precedence. Blocks."""
    found = KnownMembers()
    for directory in directories:
        try:
            found = found.merged(decode((directory / FILE).read_bytes()))
        except OSError:
            continue
    return found


class MembersFile:
    """The file ``members`` in the root of ``disk``.

    ``writer`` must be unique among the file's concurrent writers. The file is not created while
    all network addresses of the group are in ``configured``.
    """

    def __init__(self, disk: Disk, writer: int, configured: Collection[str] = ()) -> None:
        self._disk = disk
        self._suffix = f".{writer:x}.new"
        self._configured = frozenset(configured)
        self._latest = KnownMembers()
        self._changed = trio.Event()

    async def load(self) -> KnownMembers:
        """Read the file. An unreadable file counts as empty."""
        try:
            if not self._disk.exists(FILE):
                return KnownMembers()
            file = self._disk.open(FILE)
            try:
                return decode(bytes(await file.read(0, file.size())))
            finally:
                file.close()
        except TideError as error:
            log.warning("the remembered metaservers cannot be read: %s", error)
            return KnownMembers()

    async def add(self, newer: KnownMembers) -> None:
        """Merge a view into the file. Raises TideError if the file cannot be written."""
        if self._configured.issuperset(newer.addresses()) and not self._disk.exists(FILE):
            return
        before = await self.load()
        after = before.merged(newer)
        if after == before:
            return
        content = msgspec.json.encode(after) + b"\n"
        try:
            await replace_file(self._disk, FILE, [content], suffix=self._suffix)
        except BaseException:
            with suppress(TideError):  # no later writer has this suffix
                self._disk.remove(temporary_path(FILE, self._suffix))
            raise

    async def save(self, newer: KnownMembers) -> bool:
        """Like ``add``, but only logs an error. Return whether the view is stored."""
        try:
            await self.add(newer)
        except TideError as error:
            log.warning("the addresses of the metaservers cannot be remembered: %s", error)
            return False
        return True

    def learned(self, configuration: Configuration) -> None:
        """Queue a configuration for ``run`` to store."""
        newer = known_members_of(configuration)
        if newer != self._latest:
            self._latest = newer
            self._changed.set()

    async def run(self) -> None:
        """Store each new configuration, until cancelled."""
        while True:
            await self._changed.wait()
            self._changed = trio.Event()
            if not await self.save(self._latest):
                with trio.move_on_after(RETRY_S):
                    await self._changed.wait()
                self._changed.set()
