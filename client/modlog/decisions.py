"""The questions and the answers of the replay rule (`rule.py`). Does no I/O."""

from collections.abc import Callable
from typing import Any, NamedTuple

from ...fs.attributes import Attributes
from ...fs.errors import Code, TideError
from ...fs.messages.meta import Change, Create, GetAttributes, GetXattr, Lookup
from ..cache.dentries import Places
from ..merge.appends import Shape
from ..salvage.changes import LostChange, Outcome
from .log import EntryKey

CHANGED = "another client has changed it meanwhile"
REMOVED = "another client has removed it meanwhile"
UNMERGED = f"{CHANGED}, and only appended lines of text merge"
OPENED = "another client has given it more readers meanwhile"


class DirectoriesOf(NamedTuple):
    """The question of ``DecisionFacts.directories_of``."""

    inode: int


class ShapeOf(NamedTuple):
    """The question of ``DecisionFacts.shape``."""

    inode: int
    data_version: int
    start: int
    end: int


Question = GetAttributes | GetXattr | Lookup | DirectoriesOf | ShapeOf


class UnknownFactError(Exception):
    """The rule needs the answer to a question. The caller provides it, and asks the rule again."""

    def __init__(self, question: Question) -> None:
        self.question = question


class DecisionFacts:
    """What the servers have said for one decision. None stands for whatever does not exist."""

    def __init__(self, places: Callable[[frozenset[EntryKey]], Places]) -> None:
        self.places = places
        """Returns the entries that this mount knows, with the effects of the whole log, apart
        from the given ones."""
        self.answers: dict[Question, Any] = {}
        self.fence: dict[int, Attributes] = {}
        """The inodes on whose permissions and names the decision relies, beyond those that the
        author has seen."""

    def fenced(self, inode: int) -> Attributes | None:
        """Like ``inode``, and the transaction fails if the inode changes. Ask for its names only
        afterwards, so that no move goes unnoticed."""
        if found := self.inode(inode):
            self.fence[inode] = found
        return found

    def inode(self, inode: int) -> Attributes | None:
        found: Attributes | None = self._answer(GetAttributes(inode))
        return found

    def entry(self, parent: int, name: bytes) -> Attributes | None:
        found: Attributes | None = self._answer(Lookup(parent, name))
        return found

    def directories_of(self, inode: int) -> list[int] | None:
        """The directories in which a file has a name. None: the servers do not list them all, as
        for a machine with limited access."""
        found: list[int] | None = self._answer(DirectoriesOf(inode))
        return found

    def xattr(self, owner: Attributes, name: bytes) -> bytes | None:
        return self._answer(GetXattr(owner.inode, name)) if owner.has_xattrs else None

    def shape(self, file: Attributes, start: int, end: int) -> Shape:
        """The shape of a range of this version of a file."""
        if start == end:
            return Shape.EMPTY
        return self._answer(ShapeOf(file.inode, file.data_version, start, end)) or Shape.OTHER

    def _answer(self, question: Question) -> Any:
        if question not in self.answers:
            raise UnknownFactError(question)
        return self.answers[question]


class Send(NamedTuple):
    """Apply these requests, as one transaction, instead of the change.

    ``inode``: the inode that the last request creates, or expects under the name that it removes.
    ``name``: the name that it gives. ``notices``: what the user must be told afterwards.
    """

    requests: tuple[Change[Any], ...]
    inode: int = 0
    name: bytes = b""
    notices: tuple[LostChange, ...] = ()


class Write(NamedTuple):
    """Write the data of the change to this file: at its current end, or at the same offsets."""

    inode: int
    appends: bool


class Detach(NamedTuple):
    """Move the buffered data of the file into its records, then ask again."""


class MakeCopy(NamedTuple):
    """Create the file that takes the place of the changed one under ``entry``, then ask again."""

    request: Create
    entry: EntryKey
    notices: tuple[LostChange, ...]


class Merge(NamedTuple):
    """Use this directory of another client instead of the one that the change creates."""

    directory: Attributes
    notices: tuple[LostChange, ...]


class Drop(NamedTuple):
    """Do not apply the change. Without an ``error``, the servers already have its result."""

    error: TideError | None = None


Decision = Send | Write | Detach | MakeCopy | Merge | Drop


def conflict(detail: str) -> Drop:
    """The decision that a change is lost to the work of another client."""
    return Drop(TideError(Code.STALE_VERSION, detail))


def notice(inode: int, outcome: Outcome, cause: str, entry: EntryKey | None) -> LostChange:
    """Tells the user that a change was applied, but not as it was made."""
    error = TideError(Code.STALE_VERSION, cause)
    return LostChange(inode, outcome.label, error, entry=entry, outcome=outcome)
