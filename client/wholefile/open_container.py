"""An open file that is backed by a container, from its open(2) to its release."""

from typing import TypeGuard

from ...fs.attributes import Attributes
from ...fs.errors import TideError
from ..file_io.file import File
from ..vfs.open_files import OpenFile
from .container import Container


class OpenContainer(OpenFile):
    """An open file that reads and writes a container.

    ``emptied``: the open has truncated the file, and that is not published yet. ``writers``: the
    processes that have written through it since it was last published; None stands for unknown
    ones. ``needs_copy``: false for an appender of mode ``afs``, which has a ``copy`` only to share
    it with other open files.
    """

    __slots__ = (
        "attributes",
        "copy",
        "emptied",
        "has_foreign_pages",
        "has_locked",
        "is_appender",
        "is_paged",
        "is_passthrough",
        "needs_copy",
        "refusal",
        "writers",
    )

    def __init__(
        self,
        file: File,
        copy: Container | None,
        *,
        emptied: bool,
        no_atime: bool,
        append: bool = False,
        writable: bool = False,
    ) -> None:
        super().__init__(file, append=append, no_atime=no_atime, writable=writable)
        self.attributes: Attributes | None = None
        """The attributes of the file when it was opened, if they were cached."""
        self.copy = copy
        self.refusal: TideError | None = None
        """The lack of space that a close(2) has reported."""
        self.needs_copy = copy is not None
        self.emptied = emptied
        self.writers: set[int | None] = set()
        self.is_passthrough = False
        self.is_paged = False
        """Whether its read(2) uses the page cache, as before Linux 6.6."""
        self.has_foreign_pages = False
        """Whether a read(2) of another version has used the page cache since its last lock."""
        self.has_locked = False
        """Whether a lock has given it the newest version, which its mappings must then show."""
        self.is_appender = False
        """Whether the handle follows the newest version, to which its appends are added."""

    @property
    def container(self) -> Container:
        assert self.copy is not None, "see has_copy"
        return self.copy

    @property
    def backing_file(self) -> Container:
        return self.container

    @property
    def is_outdated(self) -> bool:
        file = self.file
        container = self.container
        return not (
            container.changed or file.has_deferred or file.version in (0, container.version)
        )

    def descriptor(self) -> int | None:
        return self.container.descriptor()

    def local_copy(self) -> Container | None:
        return self.copy

    def written_by(self, owner: int | None) -> None:
        self.writers.add(owner)

    def is_published(self) -> None:
        self.emptied = False
        self.writers.clear()

    def published_by(self, owner: int | None, inherited: bool) -> bool:
        """Whether a close(2) by ``owner`` publishes. It does not if only other processes have
        written. ``inherited``: the process was started after the open(2), and closes an inherited
        descriptor."""
        if owner is None:
            return bool(self.writers)
        return owner in self.writers or (None in self.writers and not inherited)

    def is_left_unpublished(self, owner: int, inherited: bool) -> bool:
        if not (self.emptied or self.writers) or self.copy is None:
            return False
        has_data = bool(self.copy.size or self.file.size)
        return has_data and self.copy.changed and not self.published_by(owner, inherited)


def has_copy(opened: OpenFile | None) -> TypeGuard[OpenContainer]:
    """Whether an open file uses a container."""
    return isinstance(opened, OpenContainer) and opened.copy is not None
