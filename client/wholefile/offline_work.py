"""What the file cache asks the offline log in mode ``coda``."""

from __future__ import annotations

from typing import Protocol

from .ancestors import Ancestors
from .idle import Hoarded


class OfflineWork(Protocol):
    """The offline log and the conflict list, which refer to containers in mode ``coda``."""

    ancestors: Ancestors
    hoard: Hoarded
    """It applies until ``Idle.hoard_changed``."""

    def is_offline(self) -> bool: ...

    def stores(self, inode: int) -> bool:
        """Whether a file has unsent data, and so must stay cached regardless of its size."""

    def needs(self, inode: int, version: int) -> bool:
        """Whether a version must stay cached although another client has replaced it."""

    def reserve(self) -> None:
        """Raise NO_SPACE if the log cannot take the write of one more file."""

    async def sync(self) -> None: ...

    def report(self, inode: int, path: str, detail: str, *, is_refused: bool = False) -> None:
        """List the data of a file that was quarantined as ``path``."""

    def verified(self) -> None:
        """Record that all local-only data has been verified once."""
