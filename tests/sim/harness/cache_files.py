"""The files of a disk cache in memory. All mounts of a run share them, so each finds the outdated
blocks of the others."""

import random

import trio
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ports.cache_files import Part, Stored


class MemoryCacheFiles:
    """See ``CacheFiles``. ``faults_in``: the share of calls that fail, and of those that hang. Ten
    times as many writes are torn."""

    path = "/cache"

    def __init__(self, seed: str) -> None:
        self.parts: dict[Part, bytearray] = {}
        self._earlier: dict[Part, bytes] = {}
        """Each part before its last write."""
        self.faults_in = 0.002
        self.delay_max_s = 0.02
        self._random = random.Random(seed)

    async def _access(self) -> None:
        await trio.sleep(self._random.random() * self.delay_max_s)
        if self._random.random() < self.faults_in:
            raise TideError(Code.DEVICE_ERROR, "Input/output error")
        if self._random.random() < self.faults_in:
            await trio.sleep_forever()

    async def prepare(self) -> None:
        await self._access()

    async def read(self, part: Part, offset: int, length: int) -> bytes:
        await self._access()
        return bytes(self.parts.get(part, b"")[offset : offset + length])

    async def write(self, part: Part, offset: int, data: bytes) -> Stored:
        await self._access()
        if self._random.random() < 10 * self.faults_in:
            data = data[: self._random.randrange(len(data))]
        content = self.parts.setdefault(part, bytearray())
        self._earlier[part] = bytes(content)
        content.extend(bytes(max(0, offset - len(content))))
        content[offset : offset + len(data)] = data
        return Stored(is_done=True, needs_eviction=False)

    async def evict(self) -> None:
        self.parts.clear()
        self._earlier.clear()

    def lose_writes(self) -> None:
        """The write-back of each part's last write has failed, and its pages are evicted."""
        for part, earlier in self._earlier.items():
            self.parts[part] = bytearray(earlier.ljust(len(self.parts.get(part, b"")), b"\0"))
        self._earlier.clear()
