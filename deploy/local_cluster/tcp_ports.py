"""Chooses the TCP ports of new servers, and checks whether a server could listen on one."""

import errno
import os
import socket
from collections.abc import Collection, Iterator
from functools import partial
from itertools import islice
from pathlib import Path

from ...fs.addresses import plain_host
from ...fs.metrics.address import LOOPBACK, PORT_MAX
from ...fs.ports.network_real import ADDRESS_UNAVAILABLE
from ...fs.ports.randomness import RealRandomness
from ..terminal.exits import Exit, Failure

FIRST_PORT = 29_700
"""IANA has not assigned 29170 to 29998. Linux takes its ephemeral ports from 32768 (ip(7)), and
Kubernetes its node ports from 30000."""
FIRST_PORT_VARIABLE = "TIDEFS_FIRST_PORT"
"""Replaces FIRST_PORT; 0 selects random ports."""
LOCAL_PORTS = Path("/proc/sys/net/ipv4/ip_local_port_range")
RANDOM_PORT_MIN = 10_000
"""Lower ports belong to well-known services."""
SOCKET_NAME_MAX_BYTES = 108

_randomness = RealRandomness()
_claims: dict[bytes, int] = {}
"""The descriptors of ``_claim``, by socket name."""


def first_port() -> int:
    """The first port of a machine with an address; 0: its ports are random."""
    text = os.environ.get(FIRST_PORT_VARIABLE) or str(FIRST_PORT)
    if not (text.isascii() and text.isdigit() and len(text) <= 5 and int(text) <= PORT_MAX):
        raise Failure(
            Exit.USAGE,
            f"{FIRST_PORT_VARIABLE}={text}: set it to a port from 1 to {PORT_MAX}, or to 0 for"
            " random ports",
        )
    return int(text)


def free_ports(count: int, host: str = "", taken: Collection[int] = ()) -> list[int]:
    """Return ``count`` distinct ports that are unused at ``host``, and not among ``taken``.

    With a host they are consecutive, so that one firewall rule serves every machine. Without one,
    they are random: many such clusters share a machine, and a stopped one needs its ports back.
    """
    first = first_port() if host else 0
    candidates = range(first, PORT_MAX + 1) if first else _random_ports()
    usable = (port for port in candidates if port not in taken and _is_free(host or LOOPBACK, port))
    found = list(islice(filter(partial(_claim, host), usable) if first else usable, count))
    if len(found) < count:
        raise Failure(
            Exit.BUSY,
            f"there are not {count} free ports from {first or RANDOM_PORT_MIN} on: stop the"
            f" programs that use them, or set {FIRST_PORT_VARIABLE} to another port",
        )
    return found


def _claim(host: str, port: int) -> bool:
    """Keep other commands from choosing a port before its server listens. Returns False if one has
    chosen it. An abstract socket ends with this process, and belongs to the network namespace, like
    the port (unix(7))."""
    name = f"\0tidefs port {port} {host}".encode()[:SOCKET_NAME_MAX_BYTES]
    if name not in _claims:
        with socket.socket(socket.AF_UNIX) as claim:
            try:
                claim.bind(name)
            except OSError as error:
                return error.errno != errno.EADDRINUSE
            _claims[name] = claim.detach()
    return True


def _random_ports() -> Iterator[int]:
    """Distinct ports below the predictable ones. If possible, they are outside the ephemeral range
    (ip(7), ip_local_port_range): another program could hold one when its server restarts."""
    end = min(int(LOCAL_PORTS.read_text().split()[0]), FIRST_PORT)
    ports = list(range(RANDOM_PORT_MIN, end) or range(RANDOM_PORT_MIN, FIRST_PORT))
    while ports:
        yield ports.pop(_randomness.below(len(ports)))


def _is_free(host: str, port: int) -> bool:
    try:
        probe_port(host, port)
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            return False
        raise Failure(
            Exit.CONFIG,
            f"no server can listen on port {port} of {host} ({error.strerror}): check the address,"
            f" and {FIRST_PORT_VARIABLE} if it is set",
        ) from None
    return True


def probe_port(host: str, port: int) -> None:
    """Raise OSError unless a server could listen on the port. Like the server, it uses each address
    of the host that this machine has."""
    found = socket.getaddrinfo(plain_host(host), port, type=socket.SOCK_STREAM)
    absent = []
    for family, kind, _, _, where in found:
        try:
            with socket.socket(family, kind) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind(where)
        except OSError as error:
            if error.errno not in ADDRESS_UNAVAILABLE:
                raise
            absent.append(error)
    if len(absent) == len(found):
        raise absent[0]
