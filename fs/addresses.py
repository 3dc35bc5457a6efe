"""Writes and reads the host in a TCP address. Does no I/O.

An IPv6 address has brackets before a port (RFC 3986, section 3.2.2), and none when it stands alone.
"""

from ipaddress import IPv6Address

TCP = "tcp:"


def plain_host(host: str) -> str:
    """The form in which a host is stored and compared: an IPv6 address has no brackets, and is as
    short as possible (RFC 5952). Any other text is unchanged."""
    if ":" not in host:
        return host
    try:
        return IPv6Address(host.removeprefix("[").removesuffix("]")).compressed
    except ValueError:
        return host


def host_and_port(host: str, port: int | str) -> str:
    """Format ``host:port``. ``port`` may also be the name of a server."""
    host = plain_host(host)
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def tcp_address(host: str, port: int | str) -> str:
    """Format ``tcp:host:port``."""
    return TCP + host_and_port(host, port)


def ip_host(address: str) -> str:
    """The plain host of ``tcp:host:port``; empty for another kind of address."""
    is_tcp = address.startswith(TCP)
    return plain_host(address.removeprefix(TCP).rpartition(":")[0]) if is_tcp else ""
