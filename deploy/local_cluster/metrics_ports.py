"""The metrics endpoints of the servers in a directory.

``metrics`` in the table of a role in ``cluster.toml`` is the address of its first server. Each
further server has the port that corresponds to the number in its name, so a port stays the same
when other servers are added or removed.
"""

from pathlib import Path

from ...fs.errors import TideError
from ...fs.messages.hello import CHUNKSERVER, METASERVER
from ...fs.metrics.address import PORT_MAX, MetricsAddress, parse_metrics_address
from ..terminal.exits import Exit, Failure
from .cluster_directory import CLUSTER_FILE
from .cluster_file import ClusterFile, Member
from .tcp_ports import probe_port


def metrics_addresses(directory: Path, file: ClusterFile) -> dict[str, MetricsAddress]:
    """The endpoints by the name of their server. Failure(FOREIGN): the setting is invalid."""
    found = {}
    owners = {member.port: f"the port of {member.name}" for member in file.members}
    for role, settings in ((METASERVER, file.metaserver), (CHUNKSERVER, file.chunkserver)):
        text = str(settings.get("metrics", ""))
        if not text:
            continue
        setting = f"{directory / CLUSTER_FILE}: [{role}] metrics = {text!r}"
        try:
            first = parse_metrics_address(text)
        except TideError as error:
            raise Failure(Exit.FOREIGN, f"{setting}: {error.detail}") from None
        members = file.of(role)
        for member, number in zip(members, _numbers(members), strict=True):
            port = first.port + number - 1
            if port > PORT_MAX or port in owners:
                raise Failure(
                    Exit.FOREIGN,
                    f"{setting} gives {member.name} port {port}, which is"
                    f" {owners.get(port, 'too high')}: choose another first port",
                )
            owners[port] = f"the metrics port of {member.name}"
            found[member.name] = first._replace(port=port)
    return found


def _numbers(members: list[Member]) -> list[int]:
    """The numbers at the end of the names; the positions if the names have no distinct numbers."""
    endings = [member.name.rpartition("-")[2] for member in members]
    numbers = [int(ending) if ending.isascii() and ending.isdigit() else 0 for ending in endings]
    if 0 in numbers or len(set(numbers)) < len(numbers):
        return list(range(1, len(members) + 1))
    return numbers


def unusable_warning(who: str, address: MetricsAddress) -> str:
    """A warning if a process that starts now cannot listen on the address; else empty."""
    try:
        probe_port(address.host, address.port)
    except (OSError, UnicodeError) as error:
        reason = getattr(error, "strerror", None) or error
        return (
            f"warning: {who} cannot serve metrics at {address} ({reason}), and runs without them"
            " until the address is usable: free the port, or configure another address"
        )
    return ""
