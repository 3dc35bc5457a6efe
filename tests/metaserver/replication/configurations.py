"""Builds the configurations of a Raft group."""

from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.messages.raft import Configuration


def place(server, address=None):
    return ServerAddress(server, f"host{server}", [address or f"tcp:h:{server}"])


def group(*voters, learners=(), removed=()):
    places = [place(server) for server in (*voters, *learners)]
    return Configuration(list(voters), [], list(learners), places, list(removed))
