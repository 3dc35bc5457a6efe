"""What must hold of mounts that work without servers, once everything is healed."""

import re
from collections.abc import Iterator
from contextlib import suppress

import trio
from tidefs.client.client import Disconnection
from tidefs.client.coda.disconnected.conflicts import Conflict, Kind
from tidefs.client.coda.disconnected.connectivity import State
from tidefs.client.vfs.interface import FileSystem
from tidefs.fs.errors import Code, TideError

from .cluster import Cluster
from .conditions import ViolationError
from .model import Path
from .snapshot import Seen, Snapshot
from .user import User, as_text

LOOK_AGAIN_S = 0.5
OF_REMOVED = (Kind.UPDATE_REMOVE, Kind.UPDATE_UPDATE)
"""The conflicts of a file that was removed, or replaced."""
KEPT = re.compile(r"(?<!\S)aside/[\w.-]*\w")
"""A file in the directory of the cache, in a text for people."""


def disconnections(cluster: Cluster) -> Iterator[tuple[str, Disconnection]]:
    """What each mount has that works without servers."""
    for host, mount in cluster.mounts.items():
        if mount.disconnection is not None:
            yield host, mount.disconnection


def note_states(cluster: Cluster, host: str, disconnection: Disconnection) -> None:
    """Note from now on when a mount gets into another state."""
    connectivity = disconnection.servers.connectivity
    enter = connectivity.enter

    def noted(state: State, now_ns: int) -> None:
        enter(state, now_ns)
        cluster.states.append((trio.current_time(), host, state))
        cluster.trace.note("state", f"{host} is {state.value}")

    cluster.states.append((trio.current_time(), host, connectivity.state))
    connectivity.enter = noted


async def all_sent(cluster: Cluster) -> None:
    """Return once all such mounts are connected, and the servers have all their changes."""
    while unsent(cluster):  # noqa: ASYNC110 - the log tells nobody
        await trio.sleep(LOOK_AGAIN_S)


def unsent(cluster: Cluster) -> list[str]:
    """Which mounts have changes that no server knows, in words."""
    found = []
    for host, mount in disconnections(cluster):
        changes, state = len(mount.local.log), mount.servers.state
        if changes or state is not State.CONNECTED:
            found.append(f"{host} is {state.value} and has {changes} changes to send")
    return found


def is_behind(cluster: Cluster, host: str) -> bool:
    """Whether the servers may have done something for a mount that it has not noted. If it starts
    without them, it does not know that."""
    mount = cluster.mounts.get(host)
    if mount is None or mount.disconnection is None:
        return False
    session = mount.meta._links.session
    is_asking = session is not None and session.is_busy
    servers, journal = mount.disconnection.servers, mount.disconnection.local.journal
    if is_asking and session.is_over:  # it does itself what was in flight, if it lives to log it
        is_asking = not mount.disconnection.local.log or bool(journal._changed)
    is_learning = not servers.emulates and bool(journal._changed)  # it died in the write
    return is_asking or bool(servers._replies) or is_learning


def died_taking_over(disconnection: Disconnection | None) -> bool:
    """Whether a mount was killed in the write that stores its changes, when it began to work
    without servers."""
    if disconnection is None or disconnection.servers.emulates:
        return False
    return bool(disconnection.local.log) and bool(disconnection.local.journal._changed)


async def met_servers(cluster: Cluster, host: str) -> None:
    """Return once a mount is connected."""
    while _has_unsent(cluster, host):  # noqa: ASYNC110
        await trio.sleep(LOOK_AGAIN_S)


def _has_unsent(cluster: Cluster, host: str) -> bool:
    return any(text.startswith(f"{host} ") for text in unsent(cluster))


async def catch_up(cluster: Cluster, host: str, vfs: FileSystem) -> None:
    """Return once a mount has looked at everything while it was connected: so it knows what the
    servers have done for its earlier life."""
    while True:
        await met_servers(cluster, host)
        user = User(vfs, ())
        with suppress(TideError):
            await Snapshot.take(user, cluster.conditions.excuse)
            user.forget()
            if not _has_unsent(cluster, host):
                return
        await trio.sleep(LOOK_AGAIN_S)


async def check_agreement(cluster: Cluster) -> None:
    """All who are mounted see the same. After power failures some may have bytes in their cache
    that the chunkservers have lost, because nobody has synced them."""
    has_bytes = not cluster.conditions.power_was_lost
    firsts: dict[Path, tuple[str, Snapshot]] = {}
    bases = sorted({root.path for root in cluster.mount_roots.values()}) or [()]
    for client in cluster.clients:
        if client.host not in cluster.mounts:
            continue
        root = cluster.mount_roots.get(client.host)
        for base in bases if root is None else [root.path]:
            user = User(cluster.mounts[client.host].vfs, base)
            snapshot = await _look_connected(cluster, client.host, user)
            user.forget()
            host, first = firsts.setdefault(base, (client.host, snapshot))
            for wrong in _differences(first, snapshot, has_bytes=has_bytes):
                raise ViolationError(f"{host} and {client.host} see different things: {wrong}")


async def _look_connected(cluster: Cluster, host: str, user: User) -> Snapshot:
    """A mount may notice a cut only when it is healed, and be without servers once more."""
    try:
        return await Snapshot.take(user, cluster.conditions.excuse)
    except TideError as error:
        if error.code is not Code.NOT_CACHED or not _has_unsent(cluster, host):
            raise
    await met_servers(cluster, host)
    return await Snapshot.take(user, cluster.conditions.excuse)


def _differences(one: Snapshot, other: Snapshot, *, has_bytes: bool) -> Iterator[str]:
    for path in sorted({*one.seen, *other.seen}):
        both = (one.seen.get(path), other.seen.get(path))
        ours, theirs = (_shown(seen, has_bytes=has_bytes) for seen in both)
        if ours != theirs:
            yield f"{as_text(path)} is {ours}, and {theirs}"[:2000]


def _shown(seen: Seen | None, *, has_bytes: bool) -> object:
    """What does not depend on the mount: inodes have other numbers where they were made."""
    if seen is None:
        return None
    known = seen.attributes
    shown = known.kind.name, known.mode, known.links, known.size, known.mtime_ns
    return shown, seen.names, seen.target, seen.xattrs, seen.data if has_bytes else b""


def all_conflicts(cluster: Cluster) -> list[tuple[str, Conflict]]:
    """With the hosts that tell of them."""
    return [
        (host, conflict)
        for host, mount in disconnections(cluster)
        for _, conflict in mount.local.conflicts.all()
    ]


def listed_files(cluster: Cluster) -> dict[str, bytes]:
    """What people find on the machines themselves, because the list of conflicts names it."""
    disks = {client.host: client.disk for client in cluster.clients}
    found = {}
    for host, conflict in all_conflicts(cluster):
        for path in sorted({*KEPT.findall(f"{conflict.ours} {conflict.detail}")}):
            found[f"{host}:{path}"] = disks[host].content(path)
    return found


def check_no_conflicts(cluster: Cluster) -> None:
    """Nobody has changed what somebody else did. But a mount that died before it had noted that a
    file is removed, and had bytes of it that no server has, takes that for the work of others."""
    for host, conflict in all_conflicts(cluster):
        if cluster.conditions.was_behind and conflict.kind in OF_REMOVED:
            continue
        raise ViolationError(f"{host} tells of a conflict, and there can be none: {conflict}")
