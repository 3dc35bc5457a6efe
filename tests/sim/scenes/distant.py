"""Files for a scene, and the cost of working with them from a distant mount."""

import os
import random
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any
from unittest.mock import patch

import trio
from tidefs.fs.limits import KIB, MIB
from tidefs.fs.messages.base import Request
from tidefs.fs.messages.chunk import ReadChunk

from ..harness.network import Weather
from ..harness.stage import Stage
from ..harness.user import Path, User

ROUND_TRIP_S = 0.1
CALL_BYTES = 128 * KIB
"""The kernel's read-ahead on the mount of an ordinary user."""
NOISE = random.Random(1).randbytes(2 * MIB)

Files = dict[Path, int]
"""The size of each file."""


@dataclass
class Cost:
    seconds: float = 0.0
    requests: Counter[str] = field(default_factory=Counter)
    received_bytes: int = 0
    """From the chunkservers."""

    @property
    def serial(self) -> int:
        """The number of serial round trips. Computing takes no simulated time."""
        return round(self.seconds / ROUND_TRIP_S)


def directory(name: bytes, sizes: list[int]) -> Files:
    return {(name, b"%d" % number): size for number, size in enumerate(sizes)}


def content(path: Path, offset: int, length: int) -> bytes:
    """A range of a file that does not cross a multiple of 1 MiB."""
    start = int(path[-1]) + offset // MIB + offset % MIB
    return NOISE[start : start + length]


async def write_files(user: User, files: Files) -> None:
    for parent in dict.fromkeys(path[:-1] for path in files):
        await user.mkdir(parent, 0o755)
    for path, size in files.items():
        file = await user.create(path, 0o644)
        for at in range(0, size, MIB):
            await file.write(at, content(path, at, min(MIB, size - at)))
        await file.close()


async def read_file(
    user: User, path: Path, size: int, flags: int = os.O_RDONLY, call_bytes: int = CALL_BYTES
) -> None:
    file = await user.open(path, flags)
    for at in range(0, size, call_bytes):
        is_right = await file.read(at, call_bytes) == content(path, at, min(call_bytes, size - at))
        assert is_right, (path, at)
    await file.close()


async def mount_far(stage: Stage, host: str = "far", mode: str = "strict") -> User:
    """Give the network a round trip of ROUND_TRIP_S, and mount."""
    one_way_s = ROUND_TRIP_S / 2
    stage.cluster.network.weather = Weather(one_way_s, one_way_s, 1e9, window_bytes=64 * MIB)
    return await stage.mount(host, mode)


@contextmanager
def measured(user: User) -> Iterator[Cost]:
    counters, cost, began_s = user.vfs.counters, Cost(), trio.current_time()
    count_request = counters.count_request

    def count(request: Request[Any]) -> None:
        count_request(request)
        cost.requests[type(request).__name__] += 1
        if isinstance(request, ReadChunk):
            cost.received_bytes += request.length

    with patch.object(counters, "count_request", count):
        yield cost
    cost.seconds = trio.current_time() - began_s
