"""Changes the addresses of machines, for ``tidefs cluster readdress``.

A metaserver with a new address can still connect to the other members, which reply on its
connections; the leader then records the address. If a majority has moved, the members need each
other's new addresses to elect a leader at all, so these are stored with the remembered members.
Every step is idempotent.
"""

import re
from collections.abc import Mapping, Sequence

import trio
from msgspec.structs import replace

from ....fs.addresses import ip_host, plain_host, tcp_address
from ....fs.errors import TideError
from ....fs.messages.known_members import KnownMembers
from ....fs.messages.locations import ServerAddress
from ...local_cluster.access import check_own_address
from ...local_cluster.cluster import Cluster
from ...local_cluster.cluster_directory import MEMBERS_LOCK_FILE, locked
from ...local_cluster.cluster_file import write
from ...local_cluster.mount_refs import keep_running
from ...terminal.console import echo
from ...terminal.exits import Exit, Failure
from ..leader.group_view import LEADER_TIMEOUT_MS, GroupObserver, GroupView
from ..leader.target import Target
from .membership import change_members, configuration_of

_HOST = r"[A-Za-z0-9_][A-Za-z0-9_.-]*|\[?(?:[0-9A-Fa-f]*:){2}[0-9A-Fa-f:.]*\]?"
_CHANGE = re.compile(rf"(?:({_HOST})=)?({_HOST})")


def readdress(target: Target, arguments: Sequence[str], timeout_ms: int) -> tuple[list[str], bool]:
    """Apply address changes: ``NEW`` for this machine, or ``OLD=NEW`` for any machine.

    Returns the result messages, and whether all servers run and the addresses are recorded.
    """
    if target.cluster is None:
        raise Failure(Exit.USAGE, "give the cluster directory of this machine")
    directory = target.cluster.directory
    with locked(directory, echo, MEMBERS_LOCK_FILE):
        with locked(directory, echo):
            cluster = target.reopen()
            changes = _parse(cluster, arguments)
            address = changes.get(cluster.file.address, cluster.file.address)
            check_own_address(address, "the address")
            _store(target, cluster, changes)
            cluster.stop(echo, kill=True, only=list(cluster.running()))
            keep_running(directory)
            failures = cluster.start(echo).failures
            for failure in failures.values():
                echo(f"tidefs: {failure.message}")
        done = f"the servers in {directory} listen on {address}"
        if failures:
            done += f", except {', '.join(failures)}"
        try:
            view = _wait_leader(target, changes)
        except TideError as error:
            remedy = "run the same command on the other machines; the last one completes the change"
            return [done, f"no metaserver leads yet ({error.detail}): {remedy}"], False
        change_members(target, [], [], timeout_ms, _new_addresses(cluster, view, changes))
        _wait_leader(target, {})  # remembers the recorded addresses
    return [done, "the group has recorded the addresses"], not failures


def _parse(cluster: Cluster, arguments: Sequence[str]) -> dict[str, str]:
    """Parse the changes into a map from old to new host. Failure(USAGE) if they are invalid."""
    if not cluster.file.address:
        raise Failure(
            Exit.USAGE,
            f"{cluster.directory} has no address for other machines: `tidefs access enable"
            f" {cluster.directory} --address HOST` gives it one",
        )
    known = {cluster.file.address, *map(ip_host, cluster.remote_addresses())}
    changes: dict[str, str] = {}
    for word in arguments:
        found = _CHANGE.fullmatch(word)
        if found is None:
            raise Failure(Exit.USAGE, f"{word!r}: give NEW or OLD=NEW, each a host without a port")
        old = plain_host(found[1] or cluster.file.address)
        new = plain_host(found[2])
        if changes.setdefault(old, new) != new:
            raise Failure(Exit.USAGE, f"{old} is given two new addresses")
    changes = {old: new for old, new in changes.items() if old != new}
    if both := sorted(changes.keys() & set(changes.values())):
        raise Failure(
            Exit.USAGE,
            f"{both[0]} is both an old and a new address: change the machines one after the other",
        )
    for old, new in changes.items():
        if old not in known and new not in known:
            echo(f"no metaserver is known at {old}: that change has no effect on this machine")
    return changes


def _store(target: Target, cluster: Cluster, changes: Mapping[str, str]) -> None:
    remembered = cluster.remembered()
    moved = {
        address: new
        for server_address in remembered.places
        for address in server_address.addresses
        if (new := _changed(address, changes)) != address
    }
    memory = target.memory()
    assert memory is not None, "a cluster with an address has an authority"
    trio.run(memory.add, KnownMembers(remembered.places, remembered.removed, moved))
    file = cluster.file
    cluster.file = replace(
        file,
        address=changes.get(file.address, file.address),
        elsewhere=[_changed(address, changes) for address in file.elsewhere],
    )
    write(cluster.directory, cluster.file)


def _wait_leader(target: Target, changes: Mapping[str, str]) -> GroupView:
    """Wait for a leader, unless too few members answer because the others have yet to move."""

    async def work(observer: GroupObserver) -> GroupView:
        is_hopeless = len(changes) > 1 and not (await observer.observe()).may_elect()
        return await observer.wait_leader(0 if is_hopeless else LEADER_TIMEOUT_MS)

    return target.run(work)


def _new_addresses(
    cluster: Cluster, view: GroupView, changes: Mapping[str, str]
) -> list[ServerAddress]:
    """Return the new addresses of all members. None is omitted, because the leader reports its own
    new address even if the log has the old one."""
    now = configuration_of(view)
    local = {member.server: cluster.address_of(member) for member in cluster.file.members}
    return [
        local.get(server_address.server)
        or replace(
            server_address,
            addresses=[_changed(address, changes) for address in server_address.addresses],
        )
        for server_address in now.places
    ]


def _changed(address: str, changes: Mapping[str, str]) -> str:
    host = ip_host(address)
    return tcp_address(changes[host], address.rpartition(":")[2]) if host in changes else address
