"""Finds the writes of byte witnesses that a client has sent to the chunkservers more than once."""

from collections import Counter
from collections.abc import Container, Iterable

import trio
from tidefs.deploy.stress.checkers.excuses import Scope
from tidefs.deploy.stress.checkers.linearizability import Operation

from .byte_objects import Put
from .byte_witness import TAG, SharedFile
from .wire import payloads


class ResentWrites:
    """Counts the bytes of each tag in the packets of clients."""

    def __init__(self, hosts: Container[str]) -> None:
        self._hosts = hosts
        self._bytes: Counter[int] = Counter()
        self._sendings: dict[int, tuple[str, float, float]] = {}

    def sent(self, host: str, packet: bytes) -> None:
        if host not in self._hosts:
            return
        now_s = trio.current_time()
        for payload in payloads(packet, "WriteChunk"):
            tag = int.from_bytes(payload[: TAG.size])
            self._bytes[tag] += len(payload)
            _, first_s, _ = self._sendings.get(tag, (host, now_s, now_s))
            self._sendings[tag] = host, first_s, now_s

    def among(self, history: Iterable[Operation], file: SharedFile) -> dict[Put, Scope]:
        """The resent writes to one file."""
        puts = (one.what for one in history if isinstance(one.what, Put))
        return {
            put: Scope(file.name, *self._sendings[put.tag])
            for put in puts
            if put.file == file.name and self._bytes[put.tag] > put.units * file.unit_bytes
        }
