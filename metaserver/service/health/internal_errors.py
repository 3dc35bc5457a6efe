"""The internal errors that servers and clients report in their heartbeats."""

from collections.abc import Iterator

from ....fs.internal_errors import internal_errors
from ....fs.messages.health import Alert
from ....fs.messages.hello import CHUNKSERVER, METASERVER
from ..leader import Leader
from ..server_list import server_title


def check_internal_errors(leader: Leader) -> Iterator[Alert]:
    """One finding for each process that has had an internal error."""
    of_members = {**leader.driver.member_errors, leader.config.server: internal_errors()}
    for member in leader.driver.core.configuration.places:
        if errors := of_members.get(member.server):
            yield errors.alert(server_title(METASERVER, member.server, member.host))
    for server in leader.chunks.servers.up():
        if errors := server.internal_errors:
            yield errors.alert(server_title(CHUNKSERVER, server.server, server.address.host))
    of_clients = {  # a mount has a session for each of its modes
        (session.host, session.pid): errors
        for session in leader.state.sessions()
        if (errors := leader.sessions.internal_errors.get(session.session))
    }
    for (host, pid), errors in of_clients.items():
        yield errors.alert_of_client(host, pid)
