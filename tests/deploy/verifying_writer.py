"""A workload that writes, syncs and reads on a mount, verifies all data, and times each call."""

import os
import random
import threading
import time
from pathlib import Path
from typing import NamedTuple

BLOCK_BYTES = 16 * 1024
STAMP_BYTES = 16


class Call(NamedTuple):
    """One operation of an application."""

    kind: str
    at_s: float
    took_s: float


class VerifyingWriter(threading.Thread):
    """Works on a few large files and many small files until it is stopped or detects an error."""

    def __init__(
        self, directory: Path, *, files: int = 3, blocks: int = 6_000, seed: int = 1
    ) -> None:
        super().__init__(daemon=True)
        self.calls: list[Call] = []
        self.failure = ""
        self._directory = directory
        self._random = random.Random(seed)
        self._blocks = blocks
        self._written = [[0] * blocks for _ in range(files)]
        """The number of writes, by file and block."""
        self._stop_asked = threading.Event()

    def prepare(self) -> None:
        """Write all files once."""
        self._directory.mkdir()
        for file in range(len(self._written)):
            with (self._directory / f"large-{file}").open("wb") as written:
                for block in range(self._blocks):
                    written.write(self._content(file, block))
                os.fsync(written.fileno())

    def _content(self, file: int, block: int) -> bytes:
        """Return the expected content of a block, which is unique to the block and its version."""
        stamp = b"%d/%d/%d" % (file, block, self._written[file][block])
        return stamp.ljust(STAMP_BYTES, b".") * (BLOCK_BYTES // STAMP_BYTES)

    def run(self) -> None:
        """Repeat rounds of work until ``stop`` is called."""
        try:
            while not self._stop_asked.is_set():
                self._round()
        except (OSError, AssertionError) as error:
            self.failure = f"{type(error).__name__}: {error}"

    def _round(self) -> None:
        file, block = (
            self._random.randrange(len(self._written)),
            self._random.randrange(self._blocks),
        )
        path = self._directory / f"large-{file}"
        descriptor = os.open(path, os.O_RDWR)
        try:
            self._written[file][block] += 1
            self._timed(
                "write", os.pwrite, descriptor, self._content(file, block), block * BLOCK_BYTES
            )
            self._timed("fsync", os.fsync, descriptor)
            os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
            for _ in range(3):
                self._check(file, self._random.randrange(self._blocks), descriptor)
        finally:
            os.close(descriptor)
        small = self._directory / "small"
        content = self._content(file, block)[:4096]
        self._timed("create", small.write_bytes, content)
        self._timed("stat", os.stat, small)
        assert small.read_bytes() == content
        self._timed("unlink", os.unlink, small)

    def _check(self, file: int, block: int, descriptor: int) -> None:
        found = self._timed("read", os.pread, descriptor, BLOCK_BYTES, block * BLOCK_BYTES)
        assert found == self._content(file, block), f"block {block} of large-{file}: {found[:40]!r}"

    def _timed(self, kind, call, *arguments):
        began = time.monotonic()
        result = call(*arguments)
        ended = time.monotonic()
        self.calls.append(Call(kind, ended, ended - began))
        return result

    def stop(self) -> None:
        """Stop the thread and wait for it, then verify all data that it has written."""
        self._stop_asked.set()
        self.join()
        if self.failure:
            return
        for file in range(len(self._written)):
            with (self._directory / f"large-{file}").open("rb") as read:
                for block in range(self._blocks):
                    if read.read(BLOCK_BYTES) != self._content(file, block):
                        self.failure = f"at the end block {block} of large-{file} is wrong"
                        return
