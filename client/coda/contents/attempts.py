"""Records the requests of uploads, so that the offline log can complete those in doubt."""

from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager, contextmanager

from ....fs.codec import Buffer
from ....fs.errors import TideError
from ...file_io.file import File
from ...vfs.core import Core
from ...wholefile.container import Container
from ...wholefile.upload import Upload
from ..disconnected.servers import DisconnectableServers
from ..tree.records import Doubt, Origin


class RecordedAttempts:
    """Implements ``Attempts`` with `client/coda/disconnected/doubts.py`."""

    def __init__(self, core: Core, servers: DisconnectableServers) -> None:
        self._appender = core.locks.appender
        self._doubts = servers.doubts
        self._uploads: dict[Container, Doubt] = {}

    def __contains__(self, container: Container) -> bool:
        return container in self._uploads

    def doubt(self, container: Container) -> Doubt | None:
        """The requests that may have published a container, if any were sent."""
        upload = self._uploads.get(container)
        return upload if upload is not None and upload.attempts else None

    @contextmanager
    def publishing(self, container: Container) -> Iterator[None]:
        """Enclose a publication. An interrupted append stays in doubt beyond it."""
        try:
            yield
        finally:
            doubt = self.doubt(container)
            if not container.changed or doubt is None or doubt.append_at is None:
                self.end(container)

    def begin(self, container: Container, base_size: int, append_at: int | None = None) -> None:
        origin = Origin(container.version, base_size)
        upload = Doubt([], origin, container.size, append_at, container.path)
        self._uploads[container] = upload
        self._doubts.begin_upload(container.inode, upload)

    def seal(self, container: Container, checksum: int) -> None:
        if container in self._uploads:
            self._uploads[container].checksum = f"{checksum:x}"

    def end(self, container: Container) -> None:
        if container in self._uploads:
            self._doubts.end_upload(container.inode, self._uploads.pop(container))

    def append_lock(self, file: File) -> AbstractAsyncContextManager[None]:
        """The expiry of the session cancels the upload, so the appender need not move the data."""
        return self._appender.stopped(file)

    def append(self, upload: Upload, offset: int, piece: Buffer, mtime_ns: int) -> int:
        upload.file.write(offset, piece, mtime_ns)
        return offset

    def append_failed(self, file: File, error: TideError) -> None:
        """Reintegration determines the outcome."""
