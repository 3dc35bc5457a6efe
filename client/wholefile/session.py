"""Sessions (Howard et al. 1988): open files that are backed by a container."""

from ...fs.attributes import Attributes
from ..file_io.file import File
from ..vfs.open_files import OpenFile
from .container import Container


class Session(OpenFile):
    """An open file that reads and writes a container.

    ``emptied``: the open has truncated the file, and that is not published yet. ``writers``: the
    processes that have written through it since it was last published; None stands for unknown
    ones.
    """

    __slots__ = ("attributes", "container", "emptied", "is_passthrough", "writers")

    def __init__(
        self,
        file: File,
        container: Container,
        *,
        emptied: bool,
        no_atime: bool,
        append: bool = False,
        writable: bool = False,
    ) -> None:
        super().__init__(file, append=append, no_atime=no_atime, writable=writable)
        self.attributes: Attributes | None = None
        """The attributes of the file when it was opened, if they were cached."""
        self.container = container
        self.emptied = emptied
        self.writers: set[int | None] = set()
        self.is_passthrough = False

    @property
    def backing_file(self) -> Container:
        return self.container

    def descriptor(self) -> int:
        return self.container.descriptor()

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
