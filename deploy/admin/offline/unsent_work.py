"""Reports the caches of this user that hold unsent work or conflicts."""

from collections.abc import Iterable
from typing import Any

from ....client.coda.disconnected.backlog import Backlog
from ....client.fuse.mountinfo import mount_at
from ....client.mount.caches import Cache, survey
from ....client.wholefile.cache_dir import OFFLINE_SUFFIX, all_directories
from ...console import on_one_line
from ..mounts.client import connection_of


def caches(cache_directory: str | None = None) -> list[Cache]:
    """All caches of this user. ``cache_directory``: one more directory to search."""
    return [_with_counts(one) for one in survey(all_directories(cache_directory))]


def _with_counts(cache: Cache) -> Cache:
    """Update the counts of a cache from the mount that uses it, if any."""
    is_coda = cache.is_mounted and cache.directory.name.endswith(OFFLINE_SUFFIX)
    mount = mount_at(cache.point) if is_coda else None
    status = None if mount is None else connection_of(mount)
    if status is None:
        return cache
    return cache._replace(backlog=Backlog(status.changes, status.conflicts, status.refused))


def notices(found: Iterable[Cache], *, except_mounted: Iterable[str] = ()) -> list[str]:
    """A line for each cache that needs attention. ``except_mounted``: the mount points that the
    command reports by itself, apart from their quarantine."""
    excluded = set(except_mounted)
    return [
        on_one_line(one.notice)
        for one in found
        if one.has_discardable
        or (one.needs_attention and not (one.is_mounted and one.point in excluded))
    ]


def as_json(found: Iterable[Cache]) -> list[dict[str, Any]]:
    """The caches that need attention."""
    return [
        {
            "cache": str(one.directory),
            "mount_point": one.point,
            "cluster": one.cluster,
            "mounted": one.is_mounted,
            **one.backlog._asdict(),
            "unsent_files": one.files,
            "unsent_paths": list(one.paths),
            "kept_files": one.kept,
            "lost_changes": one.lost,
            "problems": list(one.problems),
        }
        for one in found
        if one.needs_attention
    ]
