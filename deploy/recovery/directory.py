"""The changes that a recovery makes to the directory of a cluster. It must be locked."""

from collections.abc import Sequence
from pathlib import Path

from msgspec.structs import replace

from ...chunkserver.disks.server_files import TERM
from ...fs.messages.hello import CHUNKSERVER, METASERVER
from ...metaserver.storage import fence_mark
from ..console import say
from ..local_cluster import data_folders
from ..local_cluster.cluster import Cluster
from ..local_cluster.cluster_file import ClusterFile, Member, write
from ..local_cluster.mount_refs import keep_running
from .data_directory import DataDirectory


def data_of(cluster: Cluster, member: Member) -> Path:
    """The data directory of a member."""
    return cluster.member_folder(member) / data_folders.DATA


def directory_of(cluster: Cluster, member: Member) -> DataDirectory:
    """The same, of a metaserver that does not run."""
    return DataDirectory(str(data_of(cluster, member)), cluster.file.cluster, cluster.place(member))


def has_data(cluster: Cluster, member: Member) -> bool:
    """Whether a metaserver has its data, and is not fenced."""
    is_fenced = (data_of(cluster, member) / fence_mark.PATH).exists()
    return not (data_folders.is_lost(cluster.member_folder(member)) or is_fenced)


def chunkserver_term(cluster: Cluster) -> int:
    """The highest term that the chunkservers of this directory have seen."""
    paths = [data_of(cluster, one) / TERM for one in cluster.file.of(CHUNKSERVER)]
    return max((int(path.read_text()) for path in paths if path.exists()), default=0)


def with_sole_metaserver(cluster: Cluster, member: Member) -> ClusterFile:
    """The cluster file in which ``member`` is the only known metaserver."""
    file, chunkservers = cluster.file, cluster.file.of(CHUNKSERVER)
    # Without ``elsewhere`` a file must have a chunkserver for each replica.
    is_complete = not file.elsewhere and len(chunkservers) >= file.replicas
    elsewhere = [] if is_complete else cluster.addresses(member)[-1:]
    sole = replace(member, joining=False, replaces=[])
    return replace(file.with_members([sole, *chunkservers]), elsewhere=elsewhere)


def change_metaservers(cluster: Cluster, file: ClusterFile) -> list[str]:
    """Write a new cluster file, and keep the directories of the stopped metaservers that it drops
    under other names; returns sentences about these."""
    staying = {member.server for member in file.members}
    leaving = [one.name for one in cluster.file.of(METASERVER) if one.server not in staying]
    kept = {name: data_folders.set_aside(cluster.folder, name) for name in leaving}
    cluster.file = file
    write(cluster.folder, file)
    data_folders.move_into_place(cluster.folder, file.of(METASERVER))
    return [f"the old directory of {name} is kept as {path}" for name, path in kept.items() if path]


def start(cluster: Cluster) -> None:
    """Start the servers that do not run."""
    keep_running(cluster.folder)
    for failure in cluster.start(say).failures.values():
        raise failure


def next_steps(source: str, addresses: Sequence[str]) -> list[str]:
    """What the administrator does with a new group that has these addresses."""
    tcp = [one.removeprefix("tcp:") for one in addresses if one.startswith("tcp:")]
    rejoin = [
        f"  on each other machine with servers:  tidefs cluster rejoin DIR {one}" for one in tcp
    ]
    return [
        "next:",
        *rejoin[:1],
        f"  find damaged files:                  tidefs fsck {source} --read",
        f"  resume garbage collection:           tidefs backup accept {source}",
        "  add metaservers:                     tidefs invite, tidefs join, tidefs cluster add",
    ]
