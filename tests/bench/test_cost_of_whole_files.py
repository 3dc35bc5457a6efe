"""The Python calls that a mount in mode ``afs`` makes for an operation on a whole file."""

import os
import sys
from collections import Counter

import pytest
from tidefs.fs.limits import KIB, MIB
from tidefs.tests.bench.call_counts import counted_calls
from tidefs.tests.sim.harness.stage import play
from tidefs.tests.sim.scenes.outage_scenes import save, stay_alone

pytestmark = pytest.mark.smoke

CALLS = {
    ("create", 4 * KIB): 786,
    ("create", 2 * MIB): 2273,
    ("fetch", 4 * KIB): 368,
    ("fetch", 2 * MIB): 1336,
    ("reread", 4 * KIB): 152,
}
"""By operation and size of the file. A commit that raises a figure states the reason."""
TOLERANCE, TOLERANCE_CALLS = 0.03, 4
ROUNDS = 8
READ_BYTES = 128 * KIB


async def read(user, path, size):
    file = await user.open(path, os.O_RDONLY)
    for offset in range(0, size, READ_BYTES):
        await file.read(offset, READ_BYTES)
    await file.close()


def calls_of(operation, size):
    found = Counter()

    async def scene(stage):
        files = {(b"%d" % number,): bytes([number + 1]) * size for number in range(ROUNDS)}
        user = stay_alone(await stage.mount("c0", "afs"))
        writer = await stage.mount("c1", "nfs")
        await save(user, (b"first",), b"x" * size)
        await user.sync_directory(())
        for path, data in files.items() if operation != "create" else ():
            await save(writer, path, data)
        for path in files if operation == "reread" else ():
            await read(user, path, size)
        with counted_calls() as calls:
            for path, data in files.items():
                await (save(user, path, data) if operation == "create" else read(user, path, size))
            await user.sync_directory(())
        others = {"c1", *(server.host for server in stage.cluster.servers())}
        for (host, function), count in calls.items():
            found[function] += 0 if host in others else count

    play(scene)
    return found


@pytest.mark.parametrize(("operation", "size"), CALLS)
def test_an_operation_costs_the_calls_in_the_table(operation, size):
    """`pytest -rP` shows the calls of each function, for a comparison with another commit."""
    found = calls_of(operation, size)
    sys.stdout.write(f"{dict((+found).most_common())}\n")
    expected = pytest.approx(CALLS[operation, size], rel=TOLERANCE, abs=TOLERANCE_CALLS)
    assert round(found.total() / ROUNDS) == expected, "remove the new calls, or update CALLS"
