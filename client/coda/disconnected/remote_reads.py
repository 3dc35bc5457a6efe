"""The reads that an emulating mount takes to reachable servers."""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any

import trio
from msgspec.structs import astuple, replace

from ....fs.attributes import Attributes
from ....fs.codec import Buffer
from ....fs.concurrent_calls import each
from ....fs.errors import Code, TideError
from ....fs.limits import READDIR_ENTRIES_MAX
from ....fs.messages.base import Message, Request
from ....fs.messages.leases import Confirm
from ....fs.messages.meta import (
    Commit,
    DirectoryEntry,
    EntryReply,
    GetContent,
    Listing,
    Lookup,
    Open,
    Publish,
    ReadDirectory,
)
from ...servers.future import then
from ...servers.interface import MetaServers
from ..tree.openings import opened_directories
from ..tree.records import EntryKey
from .arrivals import Arrivals
from .connectivity import Connectivity
from .emulator import EMULATED, READ, Emulator
from .inode_numbers import InodeNumbers
from .local_parts import LocalParts
from .phases import State
from .replies import LISTED_AT_ONCE
from .revalidation import Revalidation

VALIDATIONS_MAX = 3
"""A directory, the inode of its entry, and one that has replaced that."""
VALIDATION_TIMEOUT_S = 30
"""Longer than the wait for the write lease of a dead client."""


class RemoteReads:
    """``learner``: the handler of the reply to a request. ``again``: passes a request to the
    router (`servers.py`), whatever the state of the mount is by then."""

    def __init__(
        self,
        remote: MetaServers,
        emulator: Emulator,
        parts: LocalParts,
        numbers: InodeNumbers,
        connectivity: Connectivity,
        revalidation: Revalidation,
        arrivals: Arrivals,
        learner: Callable[[Request[Any]], Callable[[Any], Any]],
        again: Callable[[Request[Any]], Awaitable[Any]],
    ) -> None:
        self._entries = parts.entries
        self._merger = parts.merger
        self._remote = remote
        self._emulator = emulator
        self._log = parts.log
        self._tree = parts.tree
        self._numbers = numbers
        self._connectivity = connectivity
        self._revalidation = revalidation
        self._arrivals = arrivals
        self._learner = learner
        self._again = again

    # --- cached inodes without a lease

    def doubtful(self, request: Request[Any]) -> set[int]:
        """The inodes that must be compared with the servers before a request is answered."""
        if not self._connectivity.compares_first:
            return set()
        if not isinstance(request, (*READ, Confirm)):
            return set()
        inodes = {getattr(request, "parent", 0), getattr(request, "inode", 0)} - {0}
        with suppress(TideError):
            inodes.update(_inodes_in(self._emulator.answer(request)))
        return {inode for inode in inodes if not self._revalidation.is_current(inode)}

    async def validate(self, request: Request[Any]) -> None:
        """Compare the ``doubtful`` inodes. Without an answer, the cache is better than an error."""
        compared: set[int] = set()
        with trio.move_on_after(VALIDATION_TIMEOUT_S), suppress(TideError):
            for _ in range(VALIDATIONS_MAX):
                if inodes := self.doubtful(request) - compared:
                    await self._revalidation.refresh(inodes)
                    compared |= inodes

    # --- directories that get more readers

    def opened(self, request: Request[Any]) -> list[int]:
        """The directories to pass to ``list_trees`` before a request is logged."""
        is_reachable = self._connectivity.state is not State.DISCONNECTED
        return opened_directories(self._tree, request) if is_reachable else []

    async def list_trees(self, directories: list[int]) -> None:
        """Cache all entries below directories. Reintegration opens only a tree that was cached
        (`planner/views.py`), so without an answer the change becomes a conflict."""

        async def complete(directory: int) -> None:
            cookie = 0
            with suppress(TideError):
                while not self._tree.can_list(directory):
                    page = await self._again(ReadDirectory(directory, cookie, READDIR_ENTRIES_MAX))
                    if page.end:
                        break
                    cookie = page.entries[-1].cookie

        found: set[int] = set()
        with trio.move_on_after(VALIDATION_TIMEOUT_S):
            while directories:
                found.update(directories)
                await each(complete, directories, LISTED_AT_ONCE)
                directories = [
                    inode
                    for directory in directories
                    for _, inode in self._tree.names(directory)
                    if self._tree.is_directory(inode) and inode not in found
                ]

    # --- cache misses

    def forward(
        self, request: Request[Any], payload: Sequence[Buffer], error: TideError
    ) -> Awaitable[Any] | None:
        """Send a request that the emulator has refused; None if the error is final. File data is
        never forwarded, because earlier changes may be in the log."""
        if self._connectivity.state is State.DISCONNECTED or isinstance(request, Publish | Commit):
            return None
        if isinstance(request, Lookup) and request.name not in (b".", b".."):
            if error.code not in (Code.NOT_CACHED, Code.NO_ENTRY):
                return None
            # Another client may have created the name since the last listing.
            remote = self._numbers.to_servers(request)
            coming: Awaitable[Any]
            if mains := self._main_files([(request.parent, request.name)]):
                coming = then(self._read_companion(remote, mains), lambda both: both[0])
            else:
                coming = self._remote.start(remote)
            return then(coming, self._learner_of_name(request), _instead_of_none(error))
        if error.code is not Code.NOT_CACHED:
            return None
        if isinstance(request, ReadDirectory) and self._log.touches(request.inode):
            return self._merged_listing(request)
        follows_log = isinstance(request, EMULATED) and bool(self._log)
        return self._after_log(request, error) if follows_log else self._ask(request, payload)

    def _ask(self, request: Request[Any], payload: Sequence[Buffer] = ()) -> Awaitable[Any]:
        asked: Awaitable[Message] = self._remote.start(self._numbers.to_servers(request), payload)
        return then(asked, self._learner(request))

    async def _after_log(self, request: Request[Any], miss: TideError) -> Any:
        """Send a change that cannot be logged. It must not overtake the log: a new ACL would show
        the data that the log replaces."""
        if not await self._arrivals.wait_for_all():
            raise TideError(miss.code, f"{miss.detail}, and earlier changes are not sent yet")
        return await self._ask(request)

    async def _merged_listing(self, request: Any) -> Any:
        """List an incompletely cached directory that has local changes, by merging the remote
        entries with the local ones."""
        directory = request.inode
        cookie = 0
        found = list[DirectoryEntry]()
        log = self._log

        def remains(entry: DirectoryEntry) -> bool:
            return not log.may_have_taken(entry.attributes.inode, directory, entry.name)

        while True:
            page = ReadDirectory(self._numbers.to_remote(directory), cookie, READDIR_ENTRIES_MAX)
            reply: Listing = self._numbers.from_servers(await self._remote.call(page))
            found += filter(remains, reply.entries)  # a removal can be sent before the last page
            if reply.end:
                break
            cookie = reply.entries[-1].cookie
        if not self._connectivity.state.emulates:
            return await self._again(request)
        for entry in filter(remains, found):
            self._merger.add_remote_entry(directory, entry.name, entry.attributes)
        self._entries.mark_complete(directory)
        self._entries.mark_all_known(directory)
        return self._emulator.answer(request)

    def _learner_of_name(self, request: Any) -> Callable[[Any], object]:
        """Handle the remote lookup of an uncached name, which a logged change may have removed."""

        def learn(reply: Any) -> Any:
            found: EntryReply = self._numbers.from_servers(reply)
            dentry = request.parent, request.name
            if self._log.may_have_taken(found.attributes.inode, *dentry):
                raise TideError(Code.NO_ENTRY, f"{request.name!r} was removed on this machine")
            learned = self._learner(request)(reply)
            if self._log.touches(request.parent):
                self._merger.add_remote_entry(*dentry, found.attributes)
            return learned

        return learn

    def is_elsewhere(self, request: Request[Any]) -> bool:
        """Whether a request needs file data that is not cached and can be fetched."""
        if self._connectivity.state is State.DISCONNECTED or not isinstance(
            request, Open | GetContent
        ):
            return False
        known = self._tree.inode(request.inode)
        if known is None or self._log.stores(request.inode):
            return known is None
        return known.size > 0 and known.data_version != request.known_data_version

    async def fetch(self, request: Any) -> tuple[Any, memoryview]:
        remote = GetContent(self._numbers.to_remote(request.inode), request.known_data_version)
        if mains := self._main_files(self._tree.names_of(request.inode)):
            reply, content = await self._read_companion(remote, mains)
        else:
            reply, content = await self._remote.exchange(remote)
        if self._log.stores(request.inode):  # logged meanwhile, so the reply is outdated
            return self._emulator.answer(request), memoryview(b"")
        reply = self._numbers.from_servers(reply)
        return replace(reply, attributes=self._emulator.fetched(reply.attributes)), content

    # --- file sets

    def _main_files(self, entries: Iterable[EntryKey]) -> list[int]:
        """The main files of those entries that are companions, unless the servers' locks protect
        the sets."""
        if not self._connectivity.phase.locks_are_local:
            return []
        sets = (
            files
            for entry in entries
            if (files := self._log.file_set(entry)) and files.main != entry
        )
        return [inode for files in sets if (inode := self._tree.find(*files.main))]

    async def _read_companion(
        self, request: Request[Any], mains: list[int]
    ) -> tuple[Any, memoryview]:
        """Raises NOT_CACHED if the companion belongs to another version of its main file. SQLite
        would roll it back into the local version (https://www.sqlite.org/howtocorrupt.html,
        "Mispairing database files and hot journals")."""
        await self._revalidation.refresh(mains)
        answer = await self._remote.exchange(request)
        is_paired = all(map(self._revalidation.has_remote_data, mains))
        if not is_paired and self._connectivity.state.emulates:
            raise TideError(Code.NOT_CACHED, "the servers have another version of the file set")
        return answer


def _instead_of_none(known: TideError) -> Callable[[TideError], None]:
    """An error handler that raises the local error if the servers have no usable answer."""

    def failed(error: TideError) -> None:
        if error.code is Code.NOT_CACHED:
            raise known

    return failed


def _inodes_in(value: object) -> Iterator[int]:
    """The inodes whose attributes a reply carries."""
    if isinstance(value, Attributes):
        yield value.inode
    elif isinstance(value, Message | list):
        for part in value if isinstance(value, list) else astuple(value):
            yield from _inodes_in(part)
