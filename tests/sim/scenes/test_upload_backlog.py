"""An upload at 2 Mbit/s delays other work by seconds, and still fills the link."""

import os
from functools import partial

import pytest
import trio
from tidefs.client.modlog import write_back
from tidefs.fs.limits import KIB, MIB, UNSENT_PROBE_MS
from tidefs.tests.tiers import full

from ..harness import stage as stages
from ..harness.slow_link import SlowLink
from ..harness.stage import play
from .distant import NOISE
from .outage_scenes import stay_alone

BYTES_PER_S = 250_000
ROUND_TRIP_S = 0.05
CALL_BYTES = 128 * KIB
UPLOAD_BYTES = 6 * MIB
FIRST_WAIT_MAX_S = 9
"""Until the link is measured."""
WAIT_MAX_S = 5


@pytest.fixture(autouse=True)
def _long_scenes(monkeypatch):
    monkeypatch.setattr(write_back, "WRITE_BACK_FREE_MIN_BYTES", 0)
    monkeypatch.setattr(stages, "QUIET_MAX_S", 400)


async def write(user, path, size, flags=0):
    await (await user.create(path, 0o644)).close()
    file = await user.open(path, os.O_WRONLY | flags)
    for at in range(0, size, CALL_BYTES):
        await file.write(at, NOISE[: min(CALL_BYTES, size - at)])
    return file


async def save(user, name):
    """As an editor does."""
    file = await write(user, (b"notes", b"new"), 20 * KIB)
    await file.fsync()
    await file.close()
    await user.rename((b"notes", b"new"), (b"notes", name), 0)


async def list_long(user, _name):
    for entry in await user.entries((b"upload",)):
        await user.look((b"upload", entry.name))


UPLOADS = {
    "one file": ("strict", 1, 0),
    "appends": ("strict", 1, os.O_APPEND),
    "many files": ("strict", 24, 0),
    "nfs": ("nfs", 1, 0),
}


@pytest.mark.parametrize("other_work", [list_long, save])
@pytest.mark.parametrize("upload", ["one file", *map(full, ["appends", "many files", "nfs"])])
def test_other_work_waits_for_seconds(upload, other_work):
    mode, files, flags = UPLOADS[upload]

    async def scene(stage):
        network = stage.cluster.network
        network.slow_links["laptop"] = SlowLink(network, "laptop", BYTES_PER_S, ROUND_TRIP_S)
        laptop, office = await stage.mount("laptop", mode), await stage.mount("office")
        stay_alone(laptop)  # otherwise each creation is a further wait behind the upload
        for name in b"upload", b"notes":
            await laptop.mkdir((name,), 0o755)
        work = partial(other_work, laptop if other_work is save else office)
        waits_s, is_uploaded = [], trio.Event()

        async def work_meanwhile():
            await trio.sleep(0.5)
            while not is_uploaded.is_set():
                began_s = trio.current_time()
                await work(b"%d" % len(waits_s))
                waits_s.append(trio.current_time() - began_s)
                await trio.sleep(2.3)

        began_s = trio.current_time()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(work_meanwhile)
            for number in range(files):
                path = b"upload", b"%d" % number
                await (await write(laptop, path, UPLOAD_BYTES // files, flags)).close()
            await laptop.sync_directory((b"upload",))
            took_s = trio.current_time() - began_s
            is_uploaded.set()
        assert waits_s[0] < FIRST_WAIT_MAX_S
        assert max(waits_s[1:]) < WAIT_MAX_S
        assert took_s < 1.25 * UPLOAD_BYTES / BYTES_PER_S
        assert (await office.look(path)).size == UPLOAD_BYTES // files

    play(scene)


def test_writes_are_buffered_while_no_push_can_measure_the_link():
    async def scene(stage):
        user = await stage.mount("laptop", "nfs")
        file = await write(user, (b"file",), 0)
        network = stage.cluster.network
        for server in stage.cluster.servers():
            network.block("laptop", server.host, hold=True)
        with trio.fail_after(UNSENT_PROBE_MS / 1000 + 1):
            for at in range(0, 3 * MIB, MIB):
                await file.write(at, NOISE[:MIB])
        for link in network.blocked():
            network.open(*link)
        await file.close()
        assert (await (await stage.mount("office")).look((b"file",))).size == 3 * MIB

    play(scene)
