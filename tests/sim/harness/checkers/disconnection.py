"""The invariants of mounts that can work offline, checked after all faults have healed."""

import re
from collections.abc import Iterator
from contextlib import suppress

import trio
from tidefs.client.client import Disconnection
from tidefs.client.coda.disconnected.conflicts import Conflict
from tidefs.client.coda.disconnected.phases import ConnectionPhase, State
from tidefs.client.vfs.interface import FileSystem
from tidefs.fs.errors import Code, TideError

from ..cluster import Cluster
from ..user import User, as_text
from .conditions import ViolationError
from .model import Path
from .snapshot import Seen, Snapshot

LOOK_AGAIN_S = 0.5
KEPT = re.compile(r"(?<!\S)aside/[\w.-]*\w")
"""Matches the path of a quarantined file in a message."""


def disconnections(cluster: Cluster) -> Iterator[tuple[str, Disconnection]]:
    """The host and the ``Disconnection`` of each mount that can work offline."""
    for host, mount in cluster.mounts.items():
        if mount.disconnection is not None:
            yield host, mount.disconnection


def note_states(cluster: Cluster, host: str, disconnection: Disconnection) -> None:
    """Record all further connectivity transitions of a mount."""
    connectivity = disconnection.servers.connectivity
    enter = connectivity.enter

    def noted(phase: ConnectionPhase, now_ns: int) -> None:
        if phase.state is not connectivity.state:
            cluster.states.append((trio.current_time(), host, phase.state))
        enter(phase, now_ns)
        cluster.trace.note("state", f"{host} is {phase.state.value} ({phase.name})")

    cluster.states.append((trio.current_time(), host, connectivity.state))
    connectivity.enter = noted


async def all_sent(cluster: Cluster) -> None:
    """Wait until all offline-capable mounts are connected and have reintegrated their changes."""
    while unsent(cluster):  # noqa: ASYNC110 - the log tells nobody
        await trio.sleep(LOOK_AGAIN_S)


def unsent(cluster: Cluster) -> list[str]:
    """Descriptions of the mounts that are not connected or have unsent changes."""
    found = []
    for host, mount in disconnections(cluster):
        changes, state = len(mount.local.log), mount.servers.state
        if changes or state is not State.CONNECTED:
            found.append(f"{host} is {state.value} and has {changes} changes to send")
    return found


def is_behind(cluster: Cluster, host: str) -> bool:
    """Whether the servers may have applied a change that the mount has not recorded. If the mount
    loses power and restarts offline, it does not know of that change."""
    mount = cluster.mounts.get(host)
    if mount is None or mount.disconnection is None:
        return False
    session = mount.meta._links.session
    is_asking = session is not None and session.is_busy
    servers, journal = mount.disconnection.servers, mount.disconnection.local.journal
    if is_asking and session.is_over:  # it emulates in-flight requests, if it survives to log them
        is_asking = not mount.disconnection.local.log or bool(journal._changed)
    is_learning = not servers.emulates and bool(journal._changed)  # it died in the write
    return is_asking or is_learning


def died_taking_over(disconnection: Disconnection | None) -> bool:
    """Whether a mount was killed in the write that stores its changes as it goes offline."""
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
    """Wait until a mount has scanned the whole tree while connected, and so knows which changes the
    servers applied before its restart."""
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
    """Check that all mounts see the same tree."""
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
            for path in sorted({*first.seen, *snapshot.seen}):
                both = first.seen.get(path), snapshot.seen.get(path)
                _compare((*base, *path), (host, client.host), both)


async def _look_connected(cluster: Cluster, host: str, user: User) -> Snapshot:
    """Scan the tree. A mount may detect a partition only after it has healed, and go offline
    again."""
    try:
        return await Snapshot.take(user, cluster.conditions.excuse)
    except TideError as error:
        if error.code is not Code.NOT_CACHED or not _has_unsent(cluster, host):
            raise
    await met_servers(cluster, host)
    return await Snapshot.take(user, cluster.conditions.excuse)


def _compare(path: Path, hosts: tuple[str, str], both: tuple[Seen | None, Seen | None]) -> None:
    ours, theirs = map(_shown, both)
    if ours == theirs:
        return
    wrong = f"{as_text(path)} is {ours}, and {theirs}"[:2000]
    raise ViolationError(f"{hosts[0]} and {hosts[1]} see different things: {wrong}")


def _shown(seen: Seen | None) -> tuple[object, ...] | None:
    """The properties that do not depend on the mount. Inode numbers differ on the creating
    mount."""
    if seen is None:
        return None
    known = seen.attributes
    shown = known.kind.name, known.mode, known.links, known.size, known.mtime_ns
    return shown, seen.names, seen.target, seen.xattrs, seen.data


def all_conflicts(cluster: Cluster) -> list[tuple[str, Conflict]]:
    """All conflicts, each with the host that reports it."""
    return [
        (host, conflict)
        for host, mount in disconnections(cluster)
        for _, conflict in mount.local.conflicts.all()
    ]


def conflicts_of(cluster: Cluster, host: str) -> list[Conflict]:
    """The conflicts that one host reports."""
    return [conflict for name, conflict in all_conflicts(cluster) if name == host]


def listed_files(cluster: Cluster) -> dict[str, bytes]:
    """The quarantined files on the client machines that the conflict lists name."""
    disks = {client.host: client.disk for client in cluster.clients}
    found = {}
    for host, conflict in all_conflicts(cluster):
        for path in sorted({*KEPT.findall(f"{conflict.ours} {conflict.detail}")}):
            found[f"{host}:{path}"] = disks[host].content(path)
    return found


def check_no_conflicts(cluster: Cluster) -> None:
    """Check a run without concurrent changes for conflicts."""
    for host, conflict in all_conflicts(cluster):
        raise ViolationError(f"{host} tells of a conflict, and there can be none: {conflict}")
