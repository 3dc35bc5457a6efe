"""The cluster that a command is about, and the names of its members."""

import os
import re
from collections.abc import Sequence

from ...fs.ids import ServerId, server_name
from ...fs.messages.hello import METASERVER
from ..exits import Exit, Failure
from ..local_cluster.cluster import Cluster, open_cluster
from .group_view import GroupObserver
from .rpc_client import RpcClient, Way
from .sources import parse_source

HOST = re.escape(os.uname().nodename)
ID_PREFIX_MIN = 4
"""With fewer digits, the beginning of an id would easily match another server."""


class Target:
    """The SOURCE of a command. ``cluster`` is None when it consists of addresses."""

    def __init__(self, text: str) -> None:
        source = parse_source(text)
        self.cluster = None if source.folder is None else open_cluster(source.folder)
        self.addresses: list[str] = source.addresses
        self.name = text if self.cluster is None else str(self.cluster.folder)

    def reopen(self) -> Cluster:
        """Read the cluster file again, after its folder was locked."""
        assert self.cluster is not None
        self.cluster = open_cluster(self.cluster.folder)
        return self.cluster

    @property
    def way(self) -> Way:
        """How a command reaches the cluster."""
        return Way() if self.cluster is None else way_to(self.cluster)

    def metaserver_addresses(self) -> list[str]:
        """The addresses from the command line or from the folder."""
        return self.addresses if self.cluster is None else self.cluster.metaserver_addresses()

    def observer(self, client: RpcClient) -> GroupObserver:
        """An observer of the group."""
        if self.cluster is None:
            return GroupObserver(client, [], self.addresses)
        return observer_of(self.cluster, client)

    def name_of(self, server: int) -> str:
        """The name of a member in the folder, or its id."""
        return self.names().get(server) or server_name(ServerId(server))

    def names(self) -> dict[int, str]:
        """The names of the metaservers in the folder by id."""
        if self.cluster is None:
            return {}
        return {member.server: member.name for member in self.cluster.file.of(METASERVER)}

    def with_names(self, text: str) -> str:
        """Replace the ids in a sentence by the names in the folder."""
        return text if self.cluster is None else with_names(self.cluster, text)

    def find(self, word: str, known: Sequence[int]) -> int:
        """The id of the metaserver with this name, id, or beginning of an id.

        Failure(USAGE) when there is none, or more than one.
        """
        names = self.names()
        for server, name in names.items():
            if name == word:
                return server
        found = [
            server
            for server in dict.fromkeys([*known, *names])
            if len(word) >= ID_PREFIX_MIN and server_name(ServerId(server)).startswith(word.lower())
        ]
        if len(found) == 1:
            return found[0]
        there = ", ".join(self.name_of(server) for server in dict.fromkeys([*known, *names]))
        why = "is the beginning of several ids" if found else "is not a metaserver of this group"
        raise Failure(Exit.USAGE, f"{word} {why}; there are: {there}")


def with_names(cluster: Cluster, text: str) -> str:
    """Replace the ids in a sentence of a server by the names of the members."""
    for member in cluster.file.members:
        words = rf"{member.role} {server_name(ServerId(member.server))}( on {HOST})?"
        text = re.sub(words, member.name, text)
    return text


def way_to(cluster: Cluster) -> Way:
    """How a command reaches a cluster in a folder."""
    return Way(cluster.file.cluster, cluster.identity)


def observer_of(cluster: Cluster, client: RpcClient) -> GroupObserver:
    """An observer of the group of a cluster on this machine."""
    places = [cluster.place(member) for member in cluster.file.of(METASERVER)]
    return GroupObserver(client, places, cluster.file.elsewhere)
