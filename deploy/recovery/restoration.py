"""`tidefs backup restore`: a new group from a backup, after the loss of all metaservers."""

from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

import trio
from msgspec.structs import replace

from ...fs.messages.hello import METASERVER
from ...fs.ports.clock import RealClock
from ...metaserver.config import MetaserverConfig
from ..confirmation import confirm
from ..console import echo
from ..exits import Exit, Failure
from ..local_cluster import data_directories
from ..local_cluster.cluster import Cluster, free_ports, make_directory, open_cluster, resolved
from ..local_cluster.cluster_directory import MEMBERS_LOCK_FILE, find_cluster, locked
from ..local_cluster.cluster_file import FORMAT_VERSION, ClusterFile, Member, new_server_id, write
from . import local_members
from .authority import Decision, Keys
from .backups import Backup, time_of_day
from .census import addresses_of, as_owner, find_running
from .chunkserver_terms import chunkserver_term
from .data_directory import DataDirectory
from .recovering import CODA_MOUNTS, configured_keys, configured_steps

FIRST_NAME = "meta-1"
_SAME_AUTHORITY = (
    "The certificate authority is that of the backup. If it was replaced since then, its retired"
    " key becomes valid again, unless you add --new-authority."
)


class Options(NamedTuple):
    """``new_authority``: replace the authority of the backup. ``yes``: skip the confirmation."""

    new_authority: bool
    yes: bool


def restore_directory(backup: Backup, directory: Path, address: str, options: Options) -> list[str]:
    """Restore into the directory of a cluster or into a new one, and start its servers."""
    directory = resolved(directory)
    exists = find_cluster(directory)
    cluster = open_cluster(directory) if exists else _new_cluster(backup, directory, address)
    _check_directory(backup, cluster, address)
    _check_all_lost(backup, cluster.metaserver_addresses())
    decision = _agree(backup, local_members.keys_of(cluster), options)
    with locked(make_directory(directory), echo):
        if not find_cluster(directory):
            write(directory, cluster.file)  # now equivalent to a cluster that has lost its data
    with locked(directory, echo, MEMBERS_LOCK_FILE), locked(directory, echo):
        cluster = open_cluster(directory)
        _check_directory(backup, cluster, address)
        member = _new_member(cluster)
        data_directories.remove_unused(directory, [])
        data = DataDirectory(
            str(data_directories.make_new(directory, member.server)),
            cluster.file.cluster,
            cluster.address_of(member),
        )
        former = [*backup.header.members, *map(cluster.address_of, cluster.file.of(METASERVER))]
        former += cluster.remote_members()
        choice = None if decision is None else decision.choice
        term = trio.run(data.restore, backup, former, chunkserver_term(cluster), choice)
        if choice is not None:
            cluster.stop(echo, kill=True)
            local_members.keys_of(cluster).install(choice)
        retired = local_members.start_as_sole_member(cluster, member)
    done = f"{member.name} has the restored metadata, as a new group of one in term {term}"
    return [done, *retired, *local_members.next_steps(cluster, member)]


def restore_configured(
    backup: Backup, config: MetaserverConfig, path: str, options: Options
) -> list[str]:
    """Restore into the empty data directory that a configuration file names."""
    _check_cluster(backup, config.cluster, path)
    keys = configured_keys(config)
    if backup.tables.accesses.authority() is not None and keys is None:
        raise Failure(
            Exit.CONFIG,
            f"the backup is of a secured cluster, and {path} has no `identity`: `tidefs access"
            " issue` creates one",
        )
    data = DataDirectory(config.data, config.cluster, config.own_address)
    data.check_vacant()
    _check_all_lost(backup, addresses_of(config.member_addresses))
    decision, choice = _agree(backup, keys, options), None
    if keys is not None and decision is not None:
        keys.install(choice := decision.choice)
    term = trio.run(
        data.restore, backup, [*config.member_addresses, *backup.header.members], 0, choice
    )
    done = f"{config.data} has the restored metadata, as a new group of one in term {term}"
    return [done, *configured_steps(config, path)]


def _agree(backup: Backup, keys: Keys | None, options: Options) -> Decision | None:
    """Ask for confirmation, and return the authority of the new group, if it has one."""
    decision = keys.decide(backup.tables, wants_new=options.new_authority) if keys else None
    lines = _consequences(backup)
    if decision is not None:
        lines.append(f"- {decision.change or _SAME_AUTHORITY}")
    elif options.new_authority:
        raise Failure(Exit.USAGE, "the backup is of an unsecured cluster: omit --new-authority")
    confirm(lines, yes=options.yes)
    return decision


def _new_cluster(backup: Backup, directory: Path, address: str) -> Cluster:
    """Build, but do not write, a cluster without chunkservers. If a metaserver had this address,
    its port is reused, so that chunkservers and mounts find the new one."""
    is_secured = backup.tables.accesses.authority() is not None
    if is_secured and not address:
        raise Failure(
            Exit.USAGE, "give --address HOST: the address at which other machines reach this one"
        )
    if address and not is_secured:
        raise Failure(
            Exit.USAGE,
            "the backup is of an unsecured cluster, which listens on 127.0.0.1 only: omit"
            " --address, or restore with --config",
        )
    before = [
        one.rpartition(":")
        for server_address in backup.header.members
        for one in server_address.addresses
    ]
    ports = [int(port) for host, _, port in before if host == f"tcp:{address}"] or free_ports(1)
    member = Member(METASERVER, FIRST_NAME, new_server_id(), ports[0])
    file = ClusterFile(
        FORMAT_VERSION, backup.header.cluster, 1, [member], secured=is_secured, address=address
    )
    return Cluster(directory, local_members.with_sole_metaserver(Cluster(directory, file), member))


def _new_member(cluster: Cluster) -> Member:
    """Build the new metaserver, with the name and port of a lost one if there is any."""
    for lost in cluster.file.of(METASERVER):
        return replace(lost, server=new_server_id())
    return Member(METASERVER, FIRST_NAME, new_server_id(), free_ports(1)[0])


def _check_cluster(backup: Backup, cluster: str, where: object) -> None:
    if backup.header.cluster != cluster:
        raise Failure(
            Exit.FOREIGN,
            f"{backup.path} is a backup of cluster {backup.header.cluster}, and {where} belongs to"
            f" cluster {cluster}: use a backup of that cluster",
        )


def _check_directory(backup: Backup, cluster: Cluster, address: str) -> None:
    directory, file = cluster.directory, cluster.file
    _check_cluster(backup, file.cluster, directory)
    if address and address != file.address:
        raise Failure(
            Exit.USAGE, f"--address {address}: the servers in {directory} have another one; omit it"
        )
    for member in file.of(METASERVER):
        if local_members.has_data(cluster, member):
            raise Failure(
                Exit.BUSY,
                f"{member.name} in {directory} still has its data, which may be newer than the"
                " backup: use `tidefs up` or `tidefs cluster recover`. If the data is unusable, or"
                f" is from an older backup: run `tidefs down {directory} --force`, move"
                f" the contents of {local_members.data_of(cluster, member)} away, and"
                " repeat this command",
            )
    if (backup.tables.accesses.authority() is not None) != file.secured:
        raise Failure(
            Exit.FOREIGN,
            f"only one of {directory} and {backup.path} has a certificate authority: use a backup"
            " that was created after the cluster was secured, or restore into a new directory",
        )


def _check_all_lost(backup: Backup, addresses: Iterable[str]) -> None:
    with as_owner(backup.header.cluster, backup.tables.accesses.authority()) as settings:
        running = find_running(settings, [*addresses, *addresses_of(backup.header.members)])
    for one in running:
        if one.leads:
            raise Failure(
                Exit.BUSY, f"the cluster is alive: {one.name} leads. Nothing was restored"
            )
    for one in running:
        raise Failure(
            Exit.BUSY,
            f"{one.name} runs, and its metadata may be newer than the backup: use `tidefs cluster"
            " recover` on that machine, or stop it first. Nothing was restored",
        )


def _consequences(backup: Backup) -> list[str]:
    created_ns = backup.header.created_ns
    lines = [
        f"The metadata returns to the backup of {backup.describe()}.",
        f"- All changes since {time_of_day(created_ns)} are lost: newer files disappear, and files"
        " and snapshots that were deleted since then return.",
        "- The backup has no chunks. If it is the newest one, and its pin has not ended, all files"
        " are exactly as they were. Otherwise, files over 16 KiB that have changed since can be"
        " unreadable, or have their old size and their new data.",
        f"- {CODA_MOUNTS}",
        "- Access that was removed since then is valid again, and newer access is unknown.",
        "- All former metaservers are fenced, and can never return. All sessions end.",
    ]
    if RealClock().wall_ns() < created_ns:
        lines.append(
            "- The clock of this machine is behind the backup. Set it first: it orders this"
            " restoration after earlier ones."
        )
    return lines
