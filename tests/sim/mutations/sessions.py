"""Mutations of session semantics: see ``catalog.py``."""

from typing import Any

from tidefs.client.file_io.file import File
from tidefs.client.vfs.open_files import OpenFile
from tidefs.client.wholefile.connected import ConnectedPublisher
from tidefs.client.wholefile.container import Container
from tidefs.client.wholefile.fetch import Fetcher
from tidefs.client.wholefile.open_container import OpenContainer
from tidefs.client.wholefile.transfer import Transfers
from tidefs.client.wholefile.whole_io import WholeIo
from tidefs.fs.messages.meta import SetAttributes
from tidefs.metaserver.sessions.coherence import Coherence

from .mounts import BYTES
from .mutation import Mutation, patching


def _publishes_in_two_steps(publish: Any) -> Any:
    """Truncate the file first, and publish the new data in a second step."""

    async def empty_and_publish(
        self: Transfers, file: File, container: Container, *others: Any, **named: Any
    ) -> Any:
        await self._backend.meta.call(SetAttributes(file.inode, size=0))
        return await publish(self, file, container, *others, **named)

    return empty_and_publish


def _forgets_to_publish(_publish: Any) -> Any:
    async def settle(self: ConnectedPublisher, _file: File, container: Container, **_: Any) -> None:
        self._containers.settle(container, container.version, None)

    return settle


def _reads_the_newest(_read_bytes: Any) -> Any:
    """Change an open file's contents when another local open fetches a newer version."""

    def read(self: WholeIo, opened: OpenFile, offset: int, length: int) -> Any:
        assert isinstance(opened, OpenContainer)
        newest = self._copies.containers.newest(opened.file.inode) or opened.container
        return newest.read(offset, length)

    return read


def _believes_its_disk(_fitting: Any) -> Any:
    """Never revalidate a cached file."""
    return lambda self, file: self._containers.newest(file.inode)


def _breaks_no_callback(_is_free: Any) -> Any:
    return lambda self, under_way: True


SESSIONS = {**BYTES, "mode": "afs", "clients": 3, "byte_witnesses": 3}

BROKEN_SESSIONS: dict[str, Mutation] = {
    "publishes-in-two-steps": Mutation(
        patched=patching(Transfers, "publish", _publishes_in_two_steps), options=SESSIONS
    ),
    "forgets-to-publish": Mutation(
        patched=patching(ConnectedPublisher, "publish", _forgets_to_publish), options=SESSIONS
    ),
    "reads-the-newest": Mutation(
        patched=patching(WholeIo, "read", _reads_the_newest), options=SESSIONS
    ),
    "believes-its-disk": Mutation(
        patched=patching(Fetcher, "find", _believes_its_disk), options=SESSIONS
    ),
    "breaks-no-callback": Mutation(
        patched=patching(Coherence, "is_free", _breaks_no_callback), options=SESSIONS
    ),
}
