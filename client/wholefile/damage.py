"""Takes a container out of service as soon as its file is found damaged (`checked_file.py`).

| container                 | what happens                                                       |
|---------------------------|--------------------------------------------------------------------|
| the servers have its data | It is deleted at its last close, and the file is fetched again     |
| changed                   | Its handles get EIO. It is abandoned, so an open finds the base    |
| local-only                | Its handles get EIO. It is quarantined and reported at once        |
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from ...fs.errors import TideError
from ..cache_format import QUARANTINE
from .checked_file import CheckedFile
from .container import Container
from .container_files import is_local_only, parts_of

if TYPE_CHECKING:
    from .store import Containers

log = logging.getLogger(__name__)


def on_damage(cache: Containers, file: CheckedFile) -> None:
    """React to the damage of a file. A download or a temporary copy fails by itself."""
    if file.path.startswith(QUARANTINE):
        cache.quarantine.report_damaged(file.path)
    container = cache.index.with_file(file, next(iter(parts_of(file.path)), 0))
    if container is None:
        return
    level = logging.WARNING if container.verified else logging.INFO  # a crash tears files
    log.log(level, "the cached data of inode %d is lost: %s", container.inode, file.damage)
    container.verified = False
    cache.index.unsynced.pop(container, None)
    try:
        if container.changed:
            _give_up(cache, container)
        elif is_local_only(container):
            cache.quarantine.add_damaged(container)
        elif not container.openings:
            cache.space.evict(container)
    except TideError as error:
        log.error("the damaged data of inode %d cannot be set aside: %s", container.inode, error)


def _give_up(cache: Containers, container: Container) -> None:
    error = container.file.error()
    for watcher in cache.loss_watchers:
        watcher(container.inode, error)
    cache.index.discard_left(container)
    try:
        # At once: Linux reports the error only once, and a restart would publish the file.
        cache.files.quarantine(container)
    finally:
        cache.abandon(container, str(error))
