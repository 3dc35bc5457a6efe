"""The rule for changes whose volume has moved to another cluster, or has become a copy that is
closed to this machine.

Their bases mean nothing there, so none is applied. Each is listed as refused, under a path that
outlasts the cached directories, and written data is retained.
"""

from collections.abc import Callable

from msgspec.structs import replace

from ....fs.attributes import Kind
from ....fs.ids import ROOT
from ....fs.messages.meta import Publish
from ..disconnected.conflicts import Conflict, Redo, entry_by_path
from ..disconnected.conflicts import Kind as ConflictKind
from ..disconnected.wording import in_full
from ..tree.records import EntryKey, directories_of, entries_of
from ..tree.tree import path_of
from .attribute_rules import is_directory_time
from .draft import Draft
from .facts import Ask
from .placement import entry_of
from .units import Item
from .working_copy import Listed


def is_in_moved_volume(draft: Draft, item: Item) -> bool:
    """Whether a change is in a volume that has moved."""
    return any(
        _has_moved(draft, directory) for directory in directories_of(item.request) or [item.subject]
    )


def _has_moved(draft: Draft, inode: int) -> bool:
    """The servers say so only until they have deleted their copy of the volume."""
    if draft.remote(inode) is not None:
        return False
    for ancestor in filter(draft.number, draft.ours.upwards(inode)):
        number = draft.number(ancestor)
        if draft.remote(ancestor) is not None or (Ask.ATTRIBUTES, number) in draft.facts.open:
            return False
        if number in draft.facts.moved or ancestor == draft.tree.mounted != ROOT:
            return True
        if ancestor in draft.tree.volume_roots():
            return draft.facts.ask((Ask.HAS_MOVED, number), True)
    return False


def report_moved(draft: Draft, item: Item, redo: Callable[[Item, EntryKey], Redo | None]) -> bool:
    """List a change. A new or written inode is listed once, under its last name, with ``redo``.
    Return whether data is retained."""
    inode = item.subject
    entries = entries_of(item.request)
    draft.effects.diverged += [directory for directory, _ in entries]
    what = in_full(draft.tree, item.change)
    if not (item.change.made or isinstance(item.request, Publish)):
        if entries or not is_directory_time(draft, item):
            _report(draft, entries[0] if entries else entry_of(draft, inode), what)
        return False
    if not draft.local.is_linked(inode):
        return False
    is_written = draft.local.is_kind(inode, Kind.FILE) and draft.log.stores(inode)
    entry = draft.tree.entry(inode) or entry_of(draft, inode)
    draft.consume_writes(inode)
    if not is_written or draft.contents(inode) is not None:
        _report(draft, entry, what, redo(item, entry), inode if is_written else 0)
    elif not draft.local.has_listed_version(inode):  # a killed mount may have retained it
        _report(draft, entry, f"{what}. The data is lost: the file cache was damaged")
    return is_written


def _report(
    draft: Draft, entry: EntryKey, what: str, redo: Redo | None = None, retained: int = 0
) -> None:
    above = entry_by_path(draft.tree, entry[0])
    path = path_of(draft.tree, entry)
    at = replace(above, name=b"/".join(filter(None, (above.name, entry[1]))))
    if not path.startswith("/") and at.directory in draft.tree.volume_roots():
        path = "/" + at.name.decode(errors="backslashreplace")  # it was the root of this mount
    detail = f"its volume has left this cluster, so this was not applied: {what}"
    conflict = Conflict(ConflictKind.REFUSED, path, "", detail, draft.time_ns, entry=at, redo=redo)
    draft.effects.conflicts.append(
        Listed(replace(conflict, moved_change=draft.change), None, retained)
    )
