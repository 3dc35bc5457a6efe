"""Concurrent descriptors of all kinds, on one or two mounts: every read sees every earlier write.

The kernel, the clients and the servers each hold a part of such a file. The model is a bytearray.
"""

import argparse
import fcntl
import mmap
import os
import random
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path

from registry import campaign
from stage import CampaignError, say, stage

KIB = 1024
SIZES = (200, 9 * KIB, 200 * KIB)
"""Sizes for inline data, near the inline limit, and for a chunk."""
FILE_MAX_BYTES = 2_000 * KIB
FILES = 4
SECONDS = 60
FLAGS = {
    "reader": os.O_RDONLY,
    "writer": os.O_RDWR,
    "appender": os.O_WRONLY | os.O_APPEND,
    "direct": os.O_RDWR | os.O_DSYNC,
}
CHANGES_SHOWN = 15


class File:
    """A file and its expected contents."""

    def __init__(self, paths: list[Path], chance: random.Random) -> None:
        """``paths``: the same file, on each mount."""
        self._paths = paths
        self._path = paths[0]
        self._random = chance
        self._bytes = bytearray()
        self._descriptors: dict[tuple[Path, str], int] = {}
        self._done: deque[str] = deque(maxlen=CHANGES_SHOWN)
        self._open("writer")

    def step(self) -> None:
        """Perform a random operation. Raises CampaignError if a read differs from the model."""
        doings: list[tuple[int, Callable[[], None]]] = [
            (30, self._write),
            (15, self._append),
            (35, self._read),
            (3, self._map),
            (3, self._truncate),
            (3, self._write_locked),
            (2, self._change_attributes),
            (4, self._sync),
            (3, self._close),
            (1, self._begin_anew),
        ]
        self._path = self._random.choice(self._paths)
        do = self._random.choices([each for _, each in doings], [often for often, _ in doings])[0]
        do()

    def check(self) -> None:
        """Verify the whole file on each mount."""
        for path in self._paths:
            self._compare(f"{path} read again", path.read_bytes(), 0, len(self._bytes))

    def close(self) -> None:
        for key in list(self._descriptors):
            os.close(self._descriptors.pop(key))

    def _open(self, kind: str) -> int:
        key = self._path, kind
        if key not in self._descriptors:
            self._descriptors[key] = os.open(self._path, FLAGS[kind] | os.O_CREAT, 0o644)
        return self._descriptors[key]

    def _some_bytes(self) -> bytes:
        length = 1 + self._random.randrange(self._random.choice(SIZES))
        return bytes([self._random.randrange(256)]) * length

    def _somewhere(self) -> int:
        """A random offset near the beginning or the end."""
        distance = self._random.randint(0, min(len(self._bytes), self._random.choice(SIZES)))
        return distance if self._random.random() < 0.6 else len(self._bytes) - distance

    def _note(self, text: str) -> None:
        self._done.append(f"{self._path.parent.name}: {text}")

    def _put(self, descriptor: int, how: str) -> None:
        offset, data = self._somewhere(), self._some_bytes()
        self._note(f"{how} {len(data)} x {data[0]} at {offset}")
        assert os.pwrite(descriptor, data, offset) == len(data)
        self._bytes[offset : offset + len(data)] = data

    def _write(self) -> None:
        kind = self._random.choice(("writer", "writer", "direct"))
        self._put(self._open(kind), kind)

    def _append(self) -> None:
        data = self._some_bytes()
        self._note(f"append {len(data)} x {data[0]} at {len(self._bytes)}")
        assert os.write(self._open("appender"), data) == len(data)
        self._bytes += data

    def _write_locked(self) -> None:
        descriptor, lock = self._open("writer"), self._random.choice((fcntl.flock, fcntl.lockf))
        lock(descriptor, fcntl.LOCK_EX)
        self._put(descriptor, "locked")
        if len(self._paths) > 1 or self._random.random() < 0.7:  # a second mount would block
            lock(descriptor, fcntl.LOCK_UN)

    def _read(self) -> None:
        kind = self._random.choice(("reader", "reader", "writer"))
        offset, length = self._somewhere(), len(self._some_bytes())
        found = os.pread(self._open(kind), length, offset)
        self._compare(f"{kind} read {length} at {offset}", found, offset, length)
        size = self._path.stat().st_size
        if size != len(self._bytes):
            self._fail(f"stat reports {size} bytes instead of {len(self._bytes)}")

    def _map(self) -> None:
        """Verify a mapping. Skipped with two mounts, where a mapping can be briefly stale."""
        if self._bytes and len(self._paths) == 1:
            descriptor = self._open("reader")
            with mmap.mmap(descriptor, 0, prot=mmap.PROT_READ) as mapped:
                self._compare("mapped", mapped[:], 0, len(self._bytes))

    def _truncate(self) -> None:
        size = self._somewhere()
        self._note(f"truncate to {size}")
        os.truncate(self._path, size)
        del self._bytes[size:]

    def _change_attributes(self) -> None:
        self._note("chmod, utime")
        self._path.chmod(self._random.choice((0o600, 0o644)))
        os.utime(self._path, (1, self._random.randrange(10**9)))

    def _sync(self) -> None:
        self._note("fsync")
        os.fsync(self._open(self._random.choice(("writer", "appender"))))

    def _close(self) -> None:
        if self._descriptors:
            key = self._random.choice(sorted(self._descriptors))
            self._note(f"close {key}")
            os.close(self._descriptors.pop(key))

    def _begin_anew(self) -> None:
        if len(self._bytes) > FILE_MAX_BYTES or self._random.random() < 0.5:
            self._note("unlink")
            self._path.unlink()
            self.close()
            self._bytes.clear()
            self._open("writer")

    def _compare(self, how: str, found: bytes, offset: int, length: int) -> None:
        expected = bytes(self._bytes[offset : offset + length])
        if found != expected:
            pairs = enumerate(zip(found, expected, strict=False))
            at = next((at for at, (one, other) in pairs if one != other), len(found))
            self._fail(
                f"{how}: {len(found)} bytes for {len(expected)}, not right from {offset + at} on"
            )

    def _fail(self, what: str) -> None:
        raise CampaignError("\n".join([*self._done, f"{self._path}: {what}"]))


def work(points: list[Path], seed: int, seconds: float) -> int:
    """Run random operations on a few files for ``seconds``; return the number of steps."""
    chance = random.Random(seed)
    names = [f"{len(points)}-{seed}-{number}" for number in range(FILES)]
    files = [File([point / name for point in points], chance) for name in names]
    until, steps = time.monotonic() + seconds, 0
    try:
        while time.monotonic() < until:
            chance.choice(files).step()
            steps += 1
        for file in files:
            file.check()
    finally:
        for file in files:
            file.close()
    return steps


@campaign
def descriptors(options: argparse.Namespace) -> None:
    """Descriptors of all kinds on the same files, on one or two mounts: reads see all writes."""
    with stage(3, 3) as cluster:
        points = [cluster.mount("one"), cluster.mount("two")]
        for seed in range(options.seed, options.seed + 3):
            for some in (points[:1], points):
                steps = work(some, seed, SECONDS)
                say(f"seed {seed}, {len(some)} mounts: {steps:,} steps, all reads were correct")
        cluster.check_status()
