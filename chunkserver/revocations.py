"""Retains the revocations, changes of rights and moves that a restored leader may have lost."""

import logging
from collections.abc import Iterable

from ..fs.errors import TideError
from ..fs.messages.chunk import Keys
from ..fs.replicated_limits import CHANGED_MAX, MOVED_MAX, REVOCATIONS_MAX
from .disks.server_files import MOVED, REVOKED, ServerFiles

log = logging.getLogger(__name__)


class Revocations:
    """What leaders have announced: ``numbers`` is ``Keys.revoked``, ``changed`` is
    ``Keys.changed``, and ``moves`` is ``NoteMoves.moves``. All have the oldest first."""

    def __init__(
        self, files: ServerFiles, rows: list[tuple[int, ...]], moves: list[tuple[int, ...]]
    ) -> None:
        self.numbers = tuple(row[0] for row in rows if len(row) == 1)
        self.changed = _latest(rows, CHANGED_MAX)
        self.moves = _latest(moves, MOVED_MAX)
        self._files = files
        self._stored = self.numbers, self.changed
        self._stored_moves = self.moves

    async def retain(self, announced: Keys) -> None:
        """Add an announcement durably. After a failure, the next announcement stores it."""
        current = set(announced.revoked)
        forgotten = (number for number in self.numbers if number not in current)
        self.numbers = numbers = (*forgotten, *announced.revoked)[-REVOCATIONS_MAX:]
        self.changed = changed = _latest((*self.changed, *announced.changed), CHANGED_MAX)
        if (numbers, changed) != self._stored:
            lines = [*(b"%d\n" % one for one in numbers), *(b"%d %d\n" % one for one in changed)]
            try:
                await self._files.write(REVOKED, b"".join(lines))
            except TideError as error:  # the leader reports a full or failed disk
                log.warning("the revocations are not stored yet: %s", error)
            else:
                self._stored = numbers, changed

    async def retain_moves(self, announced: Iterable[tuple[int, int]]) -> None:
        """Like ``retain``."""
        self.moves = moves = _latest((*self.moves, *announced), MOVED_MAX)
        if moves != self._stored_moves:
            try:
                await self._files.write(MOVED, b"".join(b"%d %d\n" % one for one in moves))
            except TideError as error:
                log.warning("the moves of volumes are not stored yet: %s", error)
            else:
                self._stored_moves = moves


def _latest(rows: Iterable[tuple[int, ...]], most: int) -> tuple[tuple[int, int], ...]:
    """The highest index of each subject, from the rows that have both."""
    latest = {row[0]: row[1] for row in sorted(rows) if len(row) > 1}
    return tuple(sorted(latest.items(), key=lambda change: change[1])[-most:])


async def load_revocations(files: ServerFiles) -> Revocations:
    """Return the revocations that any disk has."""
    return Revocations(files, await files.read_union(REVOKED), await files.read_union(MOVED))
