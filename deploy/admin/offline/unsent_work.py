"""Reports the caches of this user that hold unsent work or conflicts."""

from collections.abc import Iterable
from datetime import datetime
from typing import Any

from ....client.coda.disconnected.backlog import Backlog
from ....client.fuse.mountinfo import mount_at
from ....client.mount.cache_migration import migrate_all
from ....client.mount.caches import Cache, all_sources, survey
from ....client.salvage.record import NOUNS, RecordedChange, by_outcome
from ....client.wholefile.cache_dir import OFFLINE_SUFFIX
from ....fs.escapes import on_one_line
from ..mounts.client import connection_of


def caches(cache_directory: str | None = None) -> list[Cache]:
    """All caches of this user. ``cache_directory``: one more directory to search."""
    migrate_all()
    return [_with_counts(cache) for cache in survey(all_sources(cache_directory))]


def _with_counts(cache: Cache) -> Cache:
    """Update the counts of a cache from the mount that uses it, if any."""
    is_coda = cache.is_mounted and cache.directory.name.endswith(OFFLINE_SUFFIX)
    mount = mount_at(cache.point) if is_coda else None
    status = None if mount is None else connection_of(mount)
    if status is None:
        return cache
    return cache._replace(backlog=Backlog(status.changes, status.conflicts, status.refused))


def notices(found: Iterable[Cache], *, except_mounted: Iterable[str] = ()) -> list[str]:
    """The lines of each cache that needs attention. ``except_mounted``: the mount points that the
    command reports by itself, apart from their record."""
    excluded = set(except_mounted)
    return [
        on_one_line(notice)
        for cache in found
        if cache.record
        or cache.has_discardable
        or not (cache.is_mounted and cache.point in excluded)
        for notice in cache.notices
    ]


def record_lines(record: Iterable[RecordedChange]) -> list[str]:
    """Each change with its time, path, cause and remedy, under a heading for each outcome."""
    lines = []
    for outcome, changes in by_outcome(record).items():
        lines += ["", f"{NOUNS[outcome][1].capitalize()}, oldest first:"]
        for change in changes:
            when = local_time(change.batch.time_ns)
            lines += [
                on_one_line(f"  {when}  {change.saved.what} {change.path}: {change.cause}"),
                f"    remedy: {change.remedy}",
            ]
    return lines


def local_time(time_ns: int) -> str:
    """A time in the lists of changes."""
    return datetime.fromtimestamp(time_ns // 10**9).astimezone().isoformat(sep=" ")


def _change_as_json(change: RecordedChange) -> dict[str, Any]:
    return {
        "outcome": change.outcome.name.lower(),
        "path": change.path,
        "change": change.saved.what,
        "cause": change.cause,
        "remedy": change.remedy,
        "time_ns": change.batch.time_ns,
    }


def as_json(found: Iterable[Cache]) -> list[dict[str, Any]]:
    """The caches that need attention."""
    return [
        {
            "cache": str(cache.directory),
            "mount_point": cache.point,
            "cluster": cache.cluster,
            "mounted": cache.is_mounted,
            **cache.backlog._asdict(),
            "unsent_files": cache.files,
            "unsent_paths": list(cache.paths),
            "kept_files": cache.kept,
            "lost_changes": len(cache.losses),
            "journaled_changes": len(cache.record) if cache.is_journal else 0,
            "record": [*map(_change_as_json, cache.record)],
            "problems": list(cache.problems),
        }
        for cache in found
        if cache.needs_attention
    ]
