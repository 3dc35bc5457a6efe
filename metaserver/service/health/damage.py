"""Health of stored data: the bad blocks that chunkservers have found recently."""

from collections.abc import Iterator

from ....fs.messages.health import WARNING, Alert
from ....fs.messages.hello import CHUNKSERVER
from ..incidents import Incident
from ..leader import Leader
from ..server_list import server_title

INCIDENTS_LISTED = 20
"""The most incidents that the status lists. One more alert gives the number of the others."""


def check_damage(leader: Leader) -> Iterator[Alert]:
    """The findings about bad blocks."""
    # A chunk that cannot be repaired is read repeatedly, and its damage is reported each time.
    incidents = leader.incidents.recent(leader.clock.now_ns())
    recent = list({(one.server, one.handle, one.offset): one for one in incidents}.values())
    causes = [_cause(leader, incident) for incident in recent[:INCIDENTS_LISTED]]
    if len(recent) > INCIDENTS_LISTED:
        causes.append(f"{len(recent) - INCIDENTS_LISTED} more bad blocks were found")
    for cause in causes:
        yield Alert("BAD_BLOCK", WARNING, cause, "check the disk, and run `tidefs fsck --read`")


def _cause(leader: Leader, incident: Incident) -> str:
    server = leader.chunks.servers.get(incident.server)
    name = server_title(CHUNKSERVER, incident.server, server.address.host if server else "")
    what = (
        f"a bad block on {name}, in chunk {incident.handle:016x} at offset {incident.offset}: it"
        " is unreadable or does not match its checksum"
    )
    if incident.offset < 0:  # the chunkserver's HEADER_OFFSET
        what = f"on {name}, the file of chunk {incident.handle:016x} is missing or has a bad header"
    still = server is not None and incident.handle in server.damaged
    return f"{what}, and there is no good replica yet" if still else f"{what}; it has been replaced"
