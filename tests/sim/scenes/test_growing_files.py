"""A whole-file mount behind a link of 1 Mbit/s opens files that another mount keeps changing."""

import os
import random
from collections.abc import Awaitable, Callable
from itertools import count

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.wholefile.catch_up import CatchUp
from tidefs.fs import fingerprints
from tidefs.fs.limits import KIB, MIB

from ..harness.network import SimulatedStream
from ..harness.stage import Stage, play
from ..harness.user import OpenFile
from .slow_laptop import BIG, CONTENT, Laptop, Run, Scene, patch, put

OLD = CONTENT[: 3 * MIB // 2]
OVERHEAD_BYTES = 40 * KIB


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch) -> Run:
    def run(scene: Scene, mode: str, round_trip_ms: int = 20, writer: str = "strict") -> None:
        async def staged(stage: Stage) -> None:
            laptop = Laptop(stage, await stage.mount("office", writer))

            def arrival_s(stream: SimulatedStream, length: int) -> float:
                if "laptop" not in (stream.host, stream.peer.host):
                    return trio.current_time() + 0.001
                direction = "sent" if stream.host == "laptop" else "received"
                delay_s = laptop.delay_s(direction, length) + round_trip_ms / 2000
                return trio.current_time() + delay_s

            monkeypatch.setattr(SimulatedStream, "_next_arrival_s", arrival_s)
            laptop.user = await stage.mount("laptop", "coda" if mode == "weak" else mode)
            if mode == "weak":
                laptop.order(Order.WEAK)
            await scene(laptop)

        play(staged)

    return run


async def read(laptop: Laptop) -> tuple[bytes, int]:
    """The contents of the file, and how many bytes the laptop has received for them."""
    before = laptop.bytes["received"]
    file = await laptop.user.open(BIG, os.O_RDONLY)
    content = await file.read(0, len(CONTENT))
    await file.close()
    return content, laptop.bytes["received"] - before


class Log:
    """A file that the office appends to twice a second."""

    def __init__(self, content: bytes) -> None:
        self.content = content
        self.sizes = [len(content)]

    async def grow(self, laptop: Laptop, line_bytes: int) -> None:
        for number in count():
            line = random.Random(f"line {number}").randbytes(line_bytes)
            self.content += line
            self.sizes.append(len(self.content))
            file = await laptop.office.open(BIG, os.O_WRONLY | os.O_APPEND)
            await file.write(0, line)
            await file.close()
            await trio.sleep(0.5)

    def had(self, content: bytes) -> bool:
        return len(content) in self.sizes and self.content.startswith(content)


@pytest.mark.parametrize(
    ("mode", "round_trip_ms", "writer", "size", "line_bytes"),
    [
        ("afs", 20, "strict", len(OLD), 50),
        ("afs", 20, "nfs", 600 * KIB, 20 * KIB),
        ("afs", 150, "uncached", 200 * KIB, 50),
        ("coda", 150, "afs", 200 * KIB, 50),
        ("weak", 150, "strict", 200 * KIB, 50),
        ("weak", 150, "uncached", 200 * KIB, 50),
        ("afs", 1_500, "strict", 200 * KIB, 50),
        ("coda", 1_500, "strict", 200 * KIB, 50),
        ("coda", 1_500, "uncached", 200 * KIB, 50),
    ],
)
def test_each_byte_of_a_log_is_fetched_once(
    run: Run, mode: str, round_trip_ms: int, writer: str, size: int, line_bytes: int
) -> None:
    async def scene(laptop: Laptop) -> None:
        log, cached = Log(OLD[:size]), b""
        await put(laptop.office, log.content)
        laptop.stage.nursery.start_soon(log.grow, laptop, line_bytes)
        for _ in range(2):
            await trio.sleep(10)
            content, received = await read(laptop)
            assert log.had(content)
            assert 0 < len(content) - len(cached) > received - OVERHEAD_BYTES
            cached = content

    run(scene, mode, round_trip_ms, writer)


async def overwrite_and_append(file: OpenFile) -> None:
    await file.write(100, b"early")
    await file.write(len(OLD), b"late")


async def punch(file: OpenFile) -> None:
    await file.make_hole(100, 600 * KIB, extend=False)


async def shorten(file: OpenFile) -> None:
    await file.truncate(100 * KIB)


async def shorten_and_extend(file: OpenFile) -> None:
    await file.truncate(100 * KIB)
    await file.truncate(len(OLD) + 1)


async def rotate(file: OpenFile) -> None:
    await file.truncate(0)
    await file.write(0, b"first line")


@pytest.mark.parametrize("mode", ["afs", "weak"])
@pytest.mark.parametrize(
    "change", [overwrite_and_append, punch, shorten, shorten_and_extend, rotate]
)
def test_data_that_has_changed_since_it_arrived_is_replaced(
    run: Run, mode: str, change: Callable[[OpenFile], Awaitable[None]]
) -> None:
    async def scene(laptop: Laptop) -> None:
        async def interfere() -> None:
            await laptop.has("received", MIB + 200 * KIB)
            file = await laptop.office.open(BIG)
            await change(file)
            await file.close()

        await put(laptop.office, OLD)
        laptop.stage.nursery.start_soon(interfere)
        content, received = await read(laptop)
        assert content == (await laptop.office.read_all(BIG))[1] != OLD
        assert received < len(OLD) + 300 * KIB

    run(scene, mode)


@pytest.mark.parametrize("has_library", [True, False])
def test_a_longer_file_with_the_old_end_need_not_be_an_append(
    run: Run, has_library: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(laptop: Laptop) -> None:
        await put(laptop.office, OLD)
        await read(laptop)
        await patch(laptop.office, 0, b"new")
        await patch(laptop.office, len(OLD), b"end")
        assert (await read(laptop))[0] == b"new" + OLD[3:] + b"end"

    monkeypatch.setattr(fingerprints, "IS_AVAILABLE", has_library)
    run(scene, "afs")


@pytest.mark.parametrize("mode", ["afs", "weak"])
def test_a_round_does_not_rely_on_a_hold_whose_lease_is_lost(
    run: Run, mode: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(laptop: Laptop) -> None:
        fetch = CatchUp._fetch

        async def overtaken(self: CatchUp, file, container, ranges) -> None:
            if ranges and ranges[0][0] == 0:  # the comparison is over
                monkeypatch.setattr(CatchUp, "_fetch", fetch)
                laptop.stage.break_connections("laptop", "m1")
                await patch(laptop.office, MIB, b"1st")
                await patch(laptop.office, 0, b"2nd")
            await fetch(self, file, container, ranges)

        await put(laptop.office, OLD)
        await read(laptop)
        await patch(laptop.office, 0, b"new")
        await patch(laptop.office, len(OLD), b"end")
        await trio.sleep(5)
        monkeypatch.setattr(CatchUp, "_fetch", overtaken)
        assert (await read(laptop))[0] == b"2nd" + OLD[3:MIB] + b"1st" + OLD[MIB + 3 :] + b"end"

    run(scene, mode)
