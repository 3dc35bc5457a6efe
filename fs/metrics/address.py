"""The address of a metrics endpoint, as configuration files and mount options give it. Does no
I/O."""

import re
from typing import NamedTuple

from ..addresses import host_and_port
from ..errors import Code, TideError

LOOPBACK = "127.0.0.1"
PORT_MAX = 65_535
FORMS = f"must be HOST:PORT, or PORT for {LOOPBACK}, with a port from 1 to {PORT_MAX}"

_ADDRESS = re.compile(r"(?:tcp:)?(?:(\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9._-]+):)?([0-9]{1,5})")


class MetricsAddress(NamedTuple):
    """``host`` has brackets if it is an IPv6 address."""

    host: str
    port: int

    def __str__(self) -> str:
        return host_and_port(self.host, self.port)


def is_metrics_address(text: str) -> bool:
    """Whether the text has one of the FORMS."""
    found = _ADDRESS.fullmatch(text)
    return found is not None and 0 < int(found[2]) <= PORT_MAX


def parse_metrics_address(text: str) -> MetricsAddress:
    """Parse an address. Raises INVALID unless the text has one of the FORMS."""
    found = _ADDRESS.fullmatch(text)
    if found is None or not is_metrics_address(text):
        raise TideError(Code.INVALID, f"the address {FORMS}")
    return MetricsAddress(found[1] or LOOPBACK, int(found[2]))
