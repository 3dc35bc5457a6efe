"""Changes a container once no publication is running, and its old contents are preserved."""

from collections.abc import Callable

from ...fs.errors import Code, TideError
from ..servers.maybe_awaitable import MaybeAwaitable
from ..vfs.core import Core
from .checked_file import DOUBTFUL, FAILED, WATCHED
from .container import Container
from .named_copies import is_at_risk, preserve
from .open_container import OpenContainer
from .seals import follow, is_followed
from .store import Containers


class ContainerEdits:
    """The changes of applications to the containers of a mount."""

    def __init__(self, core: Core, containers: Containers) -> None:
        self._containers = containers
        self._space = containers.space
        self._descriptors = containers.space.descriptors
        self._clock = core.clock

    def _is_changeable(self, container: Container, start: int, end: int) -> bool:
        """Whether a container may change in this range. It must not during its publication, nor
        before the copies and the running sum exist that mode ``coda`` needs, nor before its file is
        verified and can be opened."""
        if container.write_lock.locked():
            return False
        cache = self._containers
        if cache.offline is not None and (
            not self._space.keeps_ancestor(container)
            or is_at_risk(cache, container, start)
            or (self._needs_sum(container, end) and not is_followed(container, start, end))
        ):
            return False
        file = container.file
        return file.state <= WATCHED and not (self._descriptors.is_full and not file.descriptor)

    def _needs_sum(self, container: Container, end: int) -> bool:
        """Whether a restart retains the change. A truncation to 0 begins a new sum."""
        return end > 0 and (container.kept or self._space.is_offline())

    async def _prepare(self, container: Container, start: int, end: int, *, empties: bool) -> None:
        cache = self._containers
        if container.file.descriptor is None and self._descriptors.is_full:
            await self._descriptors.make_room()
        await self._space.read_ancestor(container)
        if cache.offline is not None and is_at_risk(cache, container, start):
            await preserve(cache, container, start, end, empties=empties)
        if cache.offline is not None and self._needs_sum(container, end):
            await follow(container, start, end)
        if container.file.state in (DOUBTFUL, FAILED):
            await container.file.verify()

    async def wait_truncatable(self, container: Container, size: int) -> None:
        """The caller changes the container before its next await, and so before the next holder of
        the lock runs. Waiting until the lock is free would not work: it is fair, so the waiters
        would pass it to each other forever."""
        if not self._is_changeable(container, size, size):
            async with container.write_lock:
                await self._prepare(container, size, size, empties=not size)

    def change[T](
        self, opened: OpenContainer, start: int, end: int, change: Callable[[], T]
    ) -> MaybeAwaitable[T]:
        """Apply an application's change to the container of a handle. ``start`` and ``end``: its
        range; both are the new size for a truncation, and beyond any size for an append."""
        if self._is_changeable(opened.container, start, end):
            try:
                return self._changed(opened, change())
            except TideError as error:
                if error.code is not Code.NO_SPACE or not self._space.may_make_space_later:
                    raise
        return self._change_later(opened, start, end, change)

    async def _change_later[T](
        self, opened: OpenContainer, start: int, end: int, change: Callable[[], T]
    ) -> T:
        """On a full disk, first reclaim the space of removed files."""
        while True:
            container = opened.container
            async with container.write_lock:
                await self._prepare(container, start, end, empties=False)
                # If the handle has moved during the wait, this is the lock of the wrong container.
                if opened.container is not container:
                    continue
                try:
                    return self._changed(opened, change())
                except TideError as error:
                    is_full = error.code is Code.NO_SPACE
                    if not is_full or not await self._space.make_space_later():
                        raise
                return self._changed(opened, change())

    def _changed[T](self, opened: OpenContainer, result: T) -> T:
        opened.file.writes.set_reported(is_reported=False)
        self._containers.prefer(opened.container)
        return result

    def truncate(self, opened: OpenContainer, size: int) -> None:
        opened.container.truncate(size, self._clock.wall_ns())
        opened.written_by(None)
