"""Health checks of the chunkservers' long reads: the start without an index, and the scrub."""

from collections.abc import Iterator

from ....fs.limits import SCRUB_PERIOD_MS
from ....fs.messages.health import NOTICE, WARNING, Alert
from ....fs.messages.hello import CHUNKSERVER
from ..leader import Leader
from ..server_list import server_title

_DAY_MS = 86_400_000


def check_starts(leader: Leader) -> Iterator[Alert]:
    """The progress of the chunkservers that still read the headers of their chunks."""
    for server in leader.chunkservers.reading_disks():
        name = server_title(CHUNKSERVER, server.server, server.address.host)
        cause = (
            f"{name} is reading its disks, with {server.unindexed_chunks:,} chunks left; those that"
            " clients wait for come first"
        )
        yield Alert("CHUNKSERVER_STARTING", NOTICE, cause, "")


def check_scrubs(leader: Leader) -> Iterator[Alert]:
    """The disks whose data has not been verified within the period."""
    for server in leader.chunkservers.up():
        name = server_title(CHUNKSERVER, server.server, server.address.host)
        for scrub in server.scrubs:
            if scrub.is_overdue:
                yield Alert(
                    "SCRUB_OVERDUE",
                    WARNING,
                    f"the scrub of disk {scrub.path} of {name} has completed no pass in"
                    f" {SCRUB_PERIOD_MS // _DAY_MS} days, and is at {scrub.percent} %",
                    "leave the server running; if its configuration sets `scrub`, raise or remove"
                    " that rate",
                )
