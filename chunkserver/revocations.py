"""Retains the numbers of revoked accesses, which a restored leader may have lost."""

import logging
from collections.abc import Sequence

from ..fs.errors import TideError
from ..fs.replicated_limits import REVOCATIONS_MAX
from .disks.server_files import REVOKED, ServerFiles

log = logging.getLogger(__name__)


class Revocations:
    """The revocations that leaders have announced. ``numbers`` has the oldest first."""

    def __init__(self, files: ServerFiles, numbers: tuple[int, ...]) -> None:
        self.numbers = numbers
        self._files = files
        self._stored = numbers

    async def retain(self, announced: Sequence[int]) -> None:
        """Add numbers durably. After a failure, the next announcement stores them."""
        current = set(announced)
        forgotten = (number for number in self.numbers if number not in current)
        self.numbers = numbers = (*forgotten, *announced)[-REVOCATIONS_MAX:]
        if numbers != self._stored:
            try:
                await self._files.write(REVOKED, b"".join(b"%d\n" % number for number in numbers))
            except TideError as error:  # the leader reports a full or failed disk
                log.warning("the revocations are not stored yet: %s", error)
            else:
                self._stored = numbers


async def load_revocations(files: ServerFiles) -> Revocations:
    """Return the revocations that any disk has."""
    return Revocations(files, await files.read_union(REVOKED))
