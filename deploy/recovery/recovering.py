"""`tidefs cluster recover`: a new group from one surviving metaserver."""

from collections.abc import Sequence
from pathlib import Path

import trio

from ...fs.errors import Code, TideError
from ...fs.limits import START_TIMEOUT_MS
from ...fs.messages.hello import METASERVER
from ...fs.messages.locations import ServerAddress
from ...metaserver.config import MetaserverConfig
from ...metaserver.state.new_history import FIRST_TERM
from ...metaserver.storage import fence_mark
from ..admin.leader.target import connection_settings_of
from ..confirmation import confirm
from ..console import echo
from ..exits import Exit, Failure
from ..local_cluster.cluster import Cluster, open_cluster
from ..local_cluster.cluster_directory import MEMBERS_LOCK_FILE, locked
from ..local_cluster.cluster_file import Member
from ..local_cluster.data_directories import DATA, is_fenced
from . import local_members
from .authority import Keys
from .census import POLL_S, Survivor, addresses_of, as_owner, find_running, is_majority
from .chunkserver_terms import chunkserver_term
from .data_directory import DataDirectory

CODA_MOUNTS = (
    "The cache of a mount may have the only copy of a lost file. A coda mount preserves such files,"
    " and lists them in `tidefs conflicts list`. Mounts in other modes or of release 0.2 discard"
    " them: copy files out of offline coda mounts of release 0.2 before they reconnect."
)


def recover_directory(directory: Path, *, yes: bool) -> list[str]:
    """Recover from the newest metaserver in the directory of a cluster, and start it."""
    directory = open_cluster(directory).directory
    with locked(directory, echo, MEMBERS_LOCK_FILE), locked(directory, echo):
        cluster = open_cluster(directory)
        members = {member.server: member for member in cluster.file.of(METASERVER)}
        survivors = _survivors(cluster)
        chosen = _newest(cluster, [one for one in survivors if one.server in members])
        member = members[chosen.server]
        if _was_interrupted(cluster, member, chosen):
            done = [f"{member.name} is the only member of a recovered group already"]
        else:
            _check_needed(chosen, survivors)
            confirm(_consequences(chosen), yes=yes)
            cluster.stop(echo, kill=True)
            former = [*map(cluster.address_of, members.values()), *_addresses_in(survivors)]
            former += cluster.remote_members()
            known_term = max(chunkserver_term(cluster), *(one.term for one in survivors))
            data, keys = local_members.directory_of(cluster, member), local_members.keys_of(cluster)
            term, changes = trio.run(data.recover, former, known_term, keys)
            done = [f"{member.name} is the only member of a new group, in term {term}", *changes]
        done += local_members.start_as_sole_member(cluster, member)
    return [*done, *local_members.next_steps(cluster, member)]


def recover_configured(config: MetaserverConfig, path: str, *, yes: bool) -> list[str]:
    """Recover from a stopped metaserver that has a configuration file."""
    data = DataDirectory(config.data, config.cluster, config.own_address)
    chosen, authority = trio.run(data.inspect)
    if _is_recovered(chosen):
        done = [f"{chosen.name} is the only member of a recovered group already"]
    else:
        server_addresses = [*config.member_addresses, *chosen.configuration.places]
        with as_owner(config.cluster, authority) as settings:
            survivors = [chosen, *find_running(settings, addresses_of(server_addresses))]
        _check_needed(chosen, survivors)
        confirm(_consequences(chosen), yes=yes)
        known_term = max(one.term for one in survivors)
        former = [*server_addresses, *_addresses_in(survivors)]
        term, changes = trio.run(data.recover, former, known_term, configured_keys(config))
        done = [f"{chosen.name} is the only member of a new group, in term {term}", *changes]
    return [*done, *configured_steps(config, path)]


def configured_keys(config: MetaserverConfig) -> Keys | None:
    """The authority and the identity of a metaserver with a configuration file, if it has any."""
    if not config.identity:
        return None
    servers = {(METASERVER, config.server): Path(config.identity)}
    return Keys(config.cluster, Path(config.access or config.identity), servers)


def configured_steps(config: MetaserverConfig, path: str) -> list[str]:
    """Return the administrator's next steps for a new group that uses configuration files."""
    address = config.own_address.addresses[-1]
    return [
        "next:",
        f"  start the metaserver:       tidefs metaserver --config {path}",
        f"  update the chunkservers:    `metaservers` in their files must have {address}",
        f"  find damaged files:         tidefs fsck {address} --read",
        f"  resume garbage collection:  tidefs backup accept {address}",
    ]


async def _wait_started(cluster: Cluster) -> None:
    """Wait for starting metaservers: right after a supervisor starts one, it can be neither queried
    nor inspected."""
    names = {member.name for member in cluster.file.of(METASERVER)}
    with trio.move_on_after(START_TIMEOUT_MS / 1000):
        while True:
            running = names.intersection(cluster.running())
            if all((cluster.directory_of(name) / "ready").exists() for name in running):
                return
            await trio.sleep(POLL_S)


def _survivors(cluster: Cluster) -> list[Survivor]:
    """The members that answer, and the stopped ones in the directory."""
    trio.run(_wait_started, cluster)
    running, stopped = cluster.running(), []
    for member in cluster.file.of(METASERVER):
        if member.name not in running and local_members.has_data(cluster, member):
            try:
                stopped.append(
                    trio.run(local_members.directory_of(cluster, member).inspect).survivor
                )
            except TideError as error:
                if error.code not in (Code.CORRUPT, Code.FOREIGN_FOLDER):
                    raise
                echo(f"{member.name} counts as lost: {error.detail}")
    addresses = [*cluster.metaserver_addresses(), *addresses_of(_addresses_in(stopped))]
    cluster.identify_commands()
    answering = find_running(connection_settings_of(cluster), addresses)
    return [*answering, *(one for one in stopped if one.configuration.voters)]


def _addresses_in(survivors: Sequence[Survivor]) -> list[ServerAddress]:
    return [server_address for one in survivors for server_address in one.configuration.places]


def _newest(cluster: Cluster, local: Sequence[Survivor]) -> Survivor:
    if not local:
        for directory in map(cluster.member_directory, cluster.file.of(METASERVER)):
            if is_fenced(directory):
                raise Failure(
                    Exit.FOREIGN,
                    f"{directory.name} is fenced, because a recovery or a restore has replaced its"
                    " group: use `tidefs cluster rejoin`. Only if that new group is permanently"
                    f" lost, delete {directory / DATA / fence_mark.PATH} and repeat this command",
                )
        raise Failure(
            Exit.FOREIGN,
            f"no metaserver in {cluster.directory} has usable data: run this command on the machine"
            " of a surviving metaserver, or use `tidefs backup restore`",
        )
    newest = local[0]
    for one in local:
        if one.is_newer_than(newest):
            newest = one
    return newest


def _is_recovered(survivor: Survivor) -> bool:
    return survivor.configuration.voters == [survivor.server] and survivor.term >= FIRST_TERM


def _was_interrupted(cluster: Cluster, member: Member, survivor: Survivor) -> bool:
    """Whether the group was founded, and only the steps after that remain."""
    others = {one.server for one in cluster.file.of(METASERVER) if one != member}
    return (
        _is_recovered(survivor)
        and others <= set(survivor.configuration.removed)
        and bool(others or member.name not in cluster.running())
    )


def _check_needed(chosen: Survivor, survivors: Sequence[Survivor]) -> None:
    """Failure unless the group has lost its majority and ``chosen`` has the newest log."""
    for one in survivors:
        if one.leads:
            raise Failure(
                Exit.BUSY, f"{one.name} leads, so the cluster works and needs no recovery"
            )
    ids, now = {one.server for one in survivors}, chosen.configuration
    if is_majority(ids, now):
        raise Failure(
            Exit.BUSY,
            f"{len(ids.intersection(now.voters))} of {len(now.voters)} metaservers have their data,"
            " which is a majority, so no recovery is needed: start them, and use `tidefs cluster"
            " replace` for the lost ones",
        )
    for one in survivors:
        if one.is_newer_than(chosen):
            raise Failure(
                Exit.FAILURE,
                f"{one.name} has a newer log (up to entry {one.log_end.index:,}, this one up to"
                f" {chosen.log_end.index:,}): run this command on that machine",
            )


def _consequences(chosen: Survivor) -> list[str]:
    others = len(chosen.configuration.voters) - (chosen.server in chosen.configuration.voters)
    return [
        f"{chosen.name} becomes a new group of one, with its whole log, up to entry"
        f" {chosen.log_end.index:,}.",
        "- Changes that reached only the other metaservers are lost, even if they were synced. If"
        " this one was down or behind, that is everything since then.",
        f"- The other {others} metaservers are fenced, and can never return. If their disks are"
        " intact, start them instead.",
        "- All sessions end: mounts lose their locks, and may lose writes that were not synced.",
        f"- {CODA_MOUNTS}",
    ]
