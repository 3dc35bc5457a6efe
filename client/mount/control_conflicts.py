"""Answers the requests of ``tidefs conflicts`` (`control.py`)."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import islice
from typing import Any

import trio

from ...fs.errors import Code, TideError
from ...fs.messages.base import Done, Message, Request
from ...fs.messages.meta import ReadDirectory
from ...fs.messages.mount import (
    ChangeNames,
    Children,
    ConflictEntries,
    ConflictEntry,
    ConflictState,
    CreateRefused,
    InspectConflict,
    ListChildren,
    ListConflicts,
    NamesChanged,
    ReplaceContent,
    SettleConflict,
)
from ..client import Disconnection
from ..coda.disconnected.conflicts import Action, Conflict
from ..coda.disconnected.salvage import QUARANTINE
from ..coda.resolution.inspection import Found, Inspector, Locator, Versions, shown
from .control_lists import MountPaths, first_part

LISTED_AT_ONCE = 100
LOCATE_MS = 1_500
"""The time limit for finding the current paths in one page of the list. If the servers do not
respond in time, the page has the recorded paths."""


class ConflictControl:
    """The handlers of one mount, in ``answers``."""

    def __init__(self, parts: Callable[[], Disconnection], root: int, directory: str) -> None:
        """``root``: the inode at the mount point. ``directory``: the cache directory."""
        self._parts = parts
        self._root = root
        self._directory = directory
        self.answers: dict[type[Request[Any]], Callable[[Any], Message | Awaitable[Message]]] = {
            ListConflicts: self._list,
            SettleConflict: self._settle,
            InspectConflict: self._inspect,
            ListChildren: self._list_children,
            ChangeNames: self._change_names,
            CreateRefused: self._create_refused,
            ReplaceContent: self._replace_content,
        }

    async def _list(self, request: ListConflicts) -> ConflictEntries:
        conflicts = list(islice(self._parts().local.conflicts.all(request.after), LISTED_AT_ONCE))
        inspector, entries = self._inspector(), []
        with trio.move_on_after(LOCATE_MS / 1000):
            for number, conflict in conflicts:
                versions = None
                with suppress(TideError):  # offline, or without access: the recorded paths
                    versions = await inspector.versions(conflict)
                entries.append(self._entry(number, conflict, versions))
        entries = entries or [self._entry(*one, None) for one in conflicts]
        part, _ = first_part(entries, lambda one: one.path + one.ours + one.detail)
        return ConflictEntries(part, len(part) == len(conflicts) < LISTED_AT_ONCE)

    async def _inspect(self, request: InspectConflict) -> ConflictState:
        conflict, inspector = self._conflict(request.number), self._inspector()
        versions = await inspector.versions(conflict)
        entry = self._entry(request.number, conflict, versions)
        return await inspector.state(conflict, versions, entry, self._directory)

    def _settle(self, request: SettleConflict) -> Done:
        local, ancestors = self._parts().local, self._parts().containers.ancestors
        conflict = self._conflict(request.number)
        local.conflicts.resolved(request.number)
        local.journal.commit()
        if ancestors is not None and conflict.base not in local.conflicts.bases():
            ancestors.release(conflict.base)
        return Done()

    async def _change_names(self, request: ChangeNames) -> NamesChanged:
        await self._parts().guarded.change_names(request.changes, request.unchanged)
        return NamesChanged(True)

    async def _list_children(self, request: ListChildren) -> Children:
        path, inode = request.directory.path, request.directory.inode
        page = await self._parts().servers.call(
            ReadDirectory(inode, request.cookie, LISTED_AT_ONCE)
        )
        found = (
            Found(path + b"/" + one.name, inode, one.name, one.attributes) for one in page.entries
        )
        return Children(
            [one.located() for one in found], 0 if page.end else page.entries[-1].cookie
        )

    async def _create_refused(self, request: CreateRefused) -> NamesChanged:
        redo = self._conflict(request.number).redo
        if redo is None or redo.action not in (Action.WRITE, Action.MKDIR, Action.SYMLINK):
            raise TideError(Code.INVALID, f"conflict {request.number} is not a refused creation")
        return NamesChanged(await self._parts().guarded.create(request.name, redo))

    async def _replace_content(self, request: ReplaceContent) -> Done:
        directory, _, name = request.source.partition("/")
        if directory != QUARANTINE or "/" in name:
            raise TideError(Code.INVALID, f"{request.source} is not a file in {QUARANTINE}/")
        await self._parts().guarded.replace_content(request.file, request.source, request.mtime_ns)
        return Done()

    def _conflict(self, number: int) -> Conflict:
        conflict = self._parts().local.conflicts.get(number)
        if conflict is None:
            raise TideError(Code.NO_ENTRY, f"conflict {number}")
        return conflict

    def _in_mount(self, path: str) -> str:
        return MountPaths(self._parts().local.tree.path(self._root).rstrip("/")).shown(path)

    def _inspector(self) -> Inspector:
        parts = self._parts()
        parts.servers.catch_up()
        locator = Locator(parts.servers, parts.local.tree, self._root)
        return Inspector(parts.servers, locator, self._in_mount)

    def _entry(self, number: int, conflict: Conflict, versions: Versions | None) -> ConflictEntry:
        path = self._in_mount(conflict.path)
        ours = "" if conflict.kept else self._in_mount(conflict.ours)
        if versions is not None:
            path = shown(versions.name.path) or path
            ours = ours if versions.copy is None else shown(versions.copy.path) or ours
        return ConflictEntry(
            *(number, conflict.kind, path, ours, conflict.detail, conflict.time_ns),
            f"{self._directory}/{conflict.kept}" if conflict.kept else "",
            f"{self._directory}/{conflict.base}" if conflict.base else "",
        )
