"""What the leader has told this client about change feeds (`fs/messages/feed.py`)."""

from typing import Any

import trio

from ...fs.messages.base import Request
from ...fs.messages.feed import AnnounceFeeds, FeedGrew, FileIsIn

FILES_REMEMBERED_MAX = 4_096


class FeedSignals:
    """The feed messages of one client's connections."""

    def __init__(self) -> None:
        self.volumes: set[int] = set()
        """The volumes that have a feed."""
        self._is_announced = False
        self._volume_of: dict[int, int] = {}
        self._growths: dict[int, trio.Event] = {}

    def received(self, request: Request[Any]) -> bool:
        """Handle a message of the leader. Returns whether it is about feeds."""
        if isinstance(request, FeedGrew):
            for volume in (request.volume, 0):
                if (growth := self._growths.pop(volume, None)) is not None:
                    growth.set()
        elif isinstance(request, AnnounceFeeds):
            self._is_announced = True
            self.volumes.clear()
            self.volumes.update(request.volumes)
        elif isinstance(request, FileIsIn):
            self._volume_of[request.inode] = request.volume
            if len(self._volume_of) > FILES_REMEMBERED_MAX:
                del self._volume_of[next(iter(self._volume_of))]
        else:
            return False
        return True

    def linking(self) -> None:
        """Record that a session is about to be opened or resumed."""
        self._is_announced = False

    def linked(self) -> None:
        """Handle a new link. The leader has announced any feeds before it, and has no record of the
        readers."""
        if not self._is_announced:
            self.volumes.clear()
        for growth in self._growths.values():
            growth.set()
        self._growths.clear()

    def next_growth(self, volume: int = 0) -> trio.Event:
        """An event that is set when the feed of a volume should be read again; 0: of any volume."""
        return self._growths.setdefault(volume, trio.Event())

    def may_be_watched(self, inode: int, volume: int = 0) -> bool:
        """Whether the volume of a file may have a feed. ``volume`` 0: the caller does not know."""
        volume = volume or self._volume_of.get(inode, 0)
        return volume in self.volumes if volume else bool(self.volumes)
