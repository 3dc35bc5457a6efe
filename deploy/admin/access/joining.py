"""Enrols this machine, as a client or with servers, from an invitation ``TOKEN@host:port``."""

import os
import re
import socket
from collections.abc import Sequence
from pathlib import Path

import trio

from ....fs import local_paths
from ....fs.access.keyring import Keyring, keyring_directory
from ....fs.access.tokens import Token, enrol, new_token, parse_token
from ....fs.covered_directory import shown
from ....fs.errors import Code, TideError
from ....fs.messages.access import Enrolled
from ....fs.messages.hello import CHUNKSERVER, METASERVER
from ....fs.ports.real import real_ports
from ....fs.ports.replace_file import replace_file_blocking
from ....fs.tls.certificates import new_key
from ...local_cluster import access, data_directories
from ...local_cluster.cluster import Cluster
from ...local_cluster.cluster_directory import JOINING_KEY, os_failures
from ...local_cluster.cluster_file import compose_joined, write
from ...terminal.console import echo, shell_word
from ...terminal.exits import Exit, Failure, failure_of
from ..leader.sources import Source, unwrapped

_WITH_TOKEN = re.compile(r"([A-Za-z2-7]{20,})@(.*)", re.DOTALL)
IPV6_ADDR_PREFERENCES, IPV6_PREFER_SRC_PUBLIC = 72, 2
"""From linux/in6.h (RFC 5014). The default source can be a temporary address, which expires."""


def split_token(text: str) -> tuple[Token | None, str]:
    """Split a SOURCE into its token (None if absent) and the rest. Failure(USAGE) if the token is
    incomplete."""
    found = _WITH_TOKEN.fullmatch(unwrapped(text))
    if found is None:
        return None, text
    try:
        return parse_token(found[1]), found[2]
    except TideError as error:
        raise Failure(Exit.USAGE, error.detail) from None


def check_takes_token(source: Source) -> None:
    """Failure(USAGE) if the source is a cluster directory."""
    if source.directory is not None:
        raise Failure(
            Exit.USAGE, f"{source.directory} is a directory, which needs no token: omit the token"
        )


def join(token: Token, source: Source) -> None:
    """Exchange a token for an identity, which gives this user access to the cluster."""
    check_takes_token(source)
    directory = keyring_directory()
    _enrol(source.addresses, token, directory)
    echo(f"this machine has access now; its identity is stored in {shown(str(directory))}")


def join_servers(token: Token, addresses: Sequence[str], directory: Path, host: str) -> Cluster:
    """Exchange a server token for an identity, and set up the servers in the empty ``directory``.
    The servers are not started. The key is stored first, so that a repetition gets the same
    identity, also for a token that admits only one machine.

    ``host``: the address at which other machines reach this one; empty: the local address of the
    route to the metaservers.
    """
    key_file = directory / JOINING_KEY
    with os_failures(directory):
        if not local_paths.exists(key_file):
            replace_file_blocking(key_file, new_key())
        key = key_file.read_bytes()
    enrolled = _enrol(addresses, token, directory / access.ACCESS, os.uname().nodename, key)
    data_directories.remove_unused(directory, [])
    file = compose_joined(
        enrolled.cluster,
        enrolled.servers,
        host or _own_address(addresses[0]),
        list(addresses),
    )
    access.adopt_authority(directory, enrolled.cluster)
    metaservers = [member.server for member in file.of(METASERVER)]
    data_directories.format_new(directory, enrolled.cluster, metaservers, [])
    data_directories.format_new_chunkservers(directory, enrolled.cluster, file.of(CHUNKSERVER))
    write(directory, file)
    data_directories.rename_new(directory, file.members)
    key_file.unlink()
    return Cluster(directory, file)


def resume_join(cluster: Cluster, token: Token) -> None:
    """Complete a join that has written ``cluster.toml``. Failure(USAGE) unless the directory has
    joined the cluster of the token."""
    authority = access.authority(cluster.directory).encode()
    if not (cluster.file.elsewhere and authority and new_token(token.secret, authority) == token):
        raise Failure(
            Exit.USAGE,
            f"{cluster.directory} has servers already: `tidefs up {shell_word(cluster.directory)}`"
            " starts them. To join with this token, give a new directory",
        )
    with os_failures(cluster.directory):
        (cluster.directory / JOINING_KEY).unlink(missing_ok=True)


def _enrol(
    addresses: Sequence[str], token: Token, directory: Path, host: str = "", key: bytes = b""
) -> Enrolled:
    try:
        return trio.run(enrol, real_ports(), addresses, token, Keyring(directory), host, key)
    except TideError as error:
        if error.code is Code.INVALID:
            raise Failure(Exit.USAGE, error.detail) from None
        failure = failure_of(error)
        if failure.exit_code != Exit.UNREACHABLE:
            raise failure from None
        raise Failure(
            Exit.UNREACHABLE,
            f"{failure.message}: check the address and the firewalls. If that machine is down,"
            " `tidefs invite` on another machine, or `tidefs access add`, prints all addresses",
        ) from None


def _own_address(address: str) -> str:
    """Return the local address of the route to ``address``. No packet is sent (udp(7))."""
    host, _, port = address.removeprefix("tcp:").rpartition(":")
    family, kind, _, _, remote = socket.getaddrinfo(host.strip("[]"), port, type=socket.SOCK_DGRAM)[
        0
    ]
    with socket.socket(family, kind) as probe:
        if family == socket.AF_INET6:
            probe.setsockopt(socket.IPPROTO_IPV6, IPV6_ADDR_PREFERENCES, IPV6_PREFER_SRC_PUBLIC)
        probe.connect(remote)
        return str(probe.getsockname()[0])
