"""Fills a file cache with the containers of an earlier process: after a restart from their names,
and in a takeover from the predecessor's record."""

from collections.abc import Iterable

from ..cache_format import LOCAL_VERSIONS
from ..takeover_record import ContainerRecord, StoreRecord
from .checked_file import DAMAGED, DOUBTFUL, WATCHED
from .container import Container, inherited_container
from .container_files import (
    DIRECTORY,
    NEW,
    RUNNING_SEAL,
    SEAL,
    copy_named,
    is_local_only,
    parts_of,
    running_seals_among,
    seal_paths,
    seals_among,
)
from .store import HOARD_MARK, Containers

_SEALS = SEAL, RUNNING_SEAL


def find_all(cache: Containers) -> None:
    """Find the containers of an earlier mount."""
    index = cache.index
    paths = [f"{DIRECTORY}/{name}" for name in cache.disk.names(DIRECTORY)]
    for path in paths:
        if path.startswith(_SEALS) or (path == HOARD_MARK and cache.offline is not None):
            continue
        container = cache.files.load(cache.space, path)
        if container is None:
            continue
        cache.space.bytes += container.data.bytes
        if container.changed:
            index.left.append(container)
            if not cache.space.descriptors.is_full:
                container.file.watch()
        else:
            index.by_inode.setdefault(container.inode, []).append(container)
            index.idle.add(container)
            index.by_size.add(container)
    _take_seals(cache, paths)
    for versions in index.by_inode.values():
        versions.sort(key=lambda container: container.version)
    for container in list(index.idle):
        inode = container.inode
        if cache.newest(inode) is not container and not is_local_only(container):
            if cache.offline is not None and cache.offline.copies.names(inode, container.version):
                index.idle.discard(container)  # the newer ones may turn out to be damaged
                index.earlier[container] = None
            else:
                cache.supersede(container, later=cache.ancestors is not None)
        elif cache.is_pinned(inode):
            index.idle.discard(container)
    cache.space.account(0)


def _take_seals(cache: Containers, paths: list[str]) -> None:
    """Give the changed containers their seals, and delete the other seals among ``paths``."""
    seals = seals_among(paths)
    for container in cache.index.left:
        container.seal = seals.get(parts_of(container.path)[-1])
    _take_running_seals(cache.index.left, paths)
    used = _seal_paths(cache.index.left)
    for path in paths:
        if path.startswith(_SEALS) and path not in used:
            cache.files.remove(path)


def _take_running_seals(containers: Iterable[Container], paths: list[str]) -> None:
    seals = running_seals_among(paths)
    for container in containers:
        if container.kept:
            container.running_seal = seals.get(parts_of(container.path)[-1])


def _seal_paths(containers: Iterable[Container]) -> set[str]:
    return {path for container in containers for path in seal_paths(container, container.path)}


def export(cache: Containers, in_use: Iterable[Container]) -> StoreRecord:
    """The containers that can be opened or are ``in_use``, without incomplete downloads."""
    index = cache.index
    listed = index.by_path()
    listed = {
        container.path: container for container in in_use if container.path not in listed
    } | listed

    def paths(containers: Iterable[Container]) -> list[str]:
        return [container.path for container in containers if container.path in listed]

    return StoreRecord(
        [container.export() for container in listed.values()],
        cache.files.number,
        paths([*index.idle, *index.earlier]),
        paths(index.unsent),
        paths(index.unsynced),
        paths(cache.files.named_later),
        [],
        {
            container.path: reason
            for container, reason in index.abandoned.items()
            if container.path in listed
        },
        cache.files.replaced,
        cache.files.unsynced_quarantined,
    )


def inherit(cache: Containers, record: StoreRecord) -> None:
    """Adopt the containers of a predecessor, in place of ``find_all``."""
    index = cache.index
    listed = {entry.path: inherited_container(cache.space, entry) for entry in record.containers}
    for container in listed.values():
        index.by_inode.setdefault(container.inode, []).append(container)
        cache.space.bytes += container.data.bytes
        if container.changed:
            index.dirty[container] = None
        else:
            index.by_size.add(container)
    idle = set(record.idle)
    for entry in record.containers:
        _inherit_file(listed[entry.path], entry, is_idle=entry.path in idle)
    for path in record.idle:
        index.idle.add(listed[path])
    index.unsent = {listed[path]: None for path in record.unsent}
    index.unsynced = {listed[path]: None for path in record.unsynced}
    cache.files.named_later = {listed[path]: None for path in record.named_later}
    index.abandoned = {listed[path]: reason for path, reason in record.abandoned.items()}
    cache.files.replaced = record.replaced
    cache.files.unsynced_quarantined = record.unsynced_quarantined
    cache.files.number = record.number
    cache.files.is_renamed = True


def _inherit_file(container: Container, record: ContainerRecord, *, is_idle: bool) -> None:
    """Open a file with unsynced writes while the predecessor has it open too, so that Linux cannot
    forget an error."""
    file = container.file
    state = record.file_state
    has_checksum = record.has_checksum
    if state is None:
        named = copy_named(container.path)
        has_checksum = named is not None and named.size == container.size and not container.changed
        state = DOUBTFUL if has_checksum and (is_idle or not container.verified) else WATCHED
    file.expected = (container.size, container.checksum) if has_checksum else None
    file.is_replaceable = not container.changed and 0 < container.version < LOCAL_VERSIONS
    file.is_released = is_idle
    file.writes = int(container.size > 0)  # its file exists
    if state == WATCHED and container.size:  # an empty container may have no file
        file.watch()
    elif state != WATCHED:
        file.state = state
        file.damage = "the previous process has found that" if state == DAMAGED else ""


def take_directory(cache: Containers) -> None:
    """After the commit of a takeover, clean up after the predecessor's background tasks."""
    index = cache.index
    listed = index.by_path()
    paths = [f"{DIRECTORY}/{name}" for name in cache.disk.names(DIRECTORY)]
    _take_running_seals(listed.values(), paths)
    marks = {HOARD_MARK, *_seal_paths(listed.values())}
    for path in paths:
        is_used = path in listed or path in cache.files.replaced or path in marks
        if path.startswith(NEW) and not is_used:
            cache.files.remove(path)
    for container in listed.values():
        if container in index.idle and cache.newest(container.inode) is not container:
            cache.supersede(container, later=cache.space.is_offline())
        elif container in index.by_inode.get(container.inode, ()):  # else it was just evicted
            cache.review(container)
    cache.space.account(0)
