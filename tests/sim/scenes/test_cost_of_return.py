"""Tests of the reconnection of a mount that has cached many files.

The cost must be proportional to the changes made while it was offline, not to the size of its
cache.
"""

from collections import Counter

import pytest
import trio

from ..harness.checkers.disconnection import met_servers
from ..harness.stage import Stage, play
from ..harness.user import User

AWAY_S = 60
"""Longer than the session lease."""
DIRECTORIES, FILES, CHANGED = 5, 30, 20
OLD, NEW = b"old", b"new"
TREE = [(b"d%d" % number,) for number in range(DIRECTORIES)]
PATHS = [(*directory, b"%d" % number) for number in range(FILES) for directory in TREE]
"""Ordered so that the changed files are spread over all directories."""


async def fill(user: User) -> None:
    for directory in TREE:
        await user.mkdir(directory, 0o755)
    for path in PATHS:
        file = await user.create(path, 0o644)
        await file.write(0, OLD)
        await file.close()


async def change(user: User) -> None:
    for path in PATHS[:CHANGED]:
        file = await user.open(path)
        await file.write(0, NEW)
        await file.close()


async def read(user: User, changed: int = 0) -> None:
    """Read all files, and check that the first ``changed`` have the new content."""
    found = [(await user.read_all(path))[1] for path in PATHS]
    assert found == [NEW] * changed + [OLD] * (len(PATHS) - changed)


async def requests_of_return(stage: Stage, changed: str) -> Counter[str]:
    """The requests of a mount with all files cached, from its reconnection until it has reread
    them."""
    there, here = await stage.mount("there"), await stage.mount("here", "coda")
    await fill(there)
    await read(here)
    network, servers = stage.cluster.network, stage.cluster.servers()
    for server in servers:
        network.block("here", server.host, hold=False)
        network.block(server.host, "here", hold=False)
    await trio.sleep(AWAY_S / 2)
    if changed != "nowhere":
        await change(here if changed == "here" else there)
    await trio.sleep(AWAY_S / 2)

    disconnection = stage.cluster.mounts["here"].disconnection
    assert disconnection is not None
    assert disconnection.servers.emulates
    before = Counter(disconnection.servers.counters.round_trips)
    for server in servers:
        network.open("here", server.host)
        network.open(server.host, "here")
    await met_servers(stage.cluster, "here")
    for user in (here, there):
        await read(user, 0 if changed == "nowhere" else CHANGED)
    return Counter(disconnection.servers.counters.round_trips) - before


@pytest.mark.parametrize(
    ("changed", "most"),
    [
        ("nowhere", DIRECTORIES),
        ("here", DIRECTORIES + 2 * CHANGED),
        ("there", DIRECTORIES + 2 * CHANGED),
    ],
)
def test_the_cost_of_a_reconnection_is_proportional_to_the_changes(changed: str, most: int) -> None:
    async def scene(stage: Stage) -> None:
        requests = await requests_of_return(stage, changed)
        assert requests.total() <= most, requests
        # The data of no other file is fetched.
        assert requests["GetContent"] == (CHANGED if changed == "there" else 0), requests

    play(scene)
