"""Identifiers: numbers that are never reused, each with a distinct type."""

from typing import NewType

InodeNumber = NewType("InodeNumber", int)
"""64 bits, assigned in sequence from 1 (the root) and never reused."""

ChunkHandle = NewType("ChunkHandle", int)
"""64 bits, assigned in sequence and never reused (GFS, section 2.3)."""

ChunkVersion = NewType("ChunkVersion", int)
"""``term << 32 | counter``: unique for each grant, also among those of two leaders."""

ServerId = NewType("ServerId", int)
"""63 random bits, chosen when the data directory of a server is formatted."""

SessionId = NewType("SessionId", int)
"""The log index of the entry that opened the session, which makes it unique."""

ROOT = InodeNumber(1)
NO_SESSION = SessionId(0)


def server_name(server: ServerId) -> str:
    """The name of a server in messages: its id in 16 hexadecimal digits."""
    return f"{server:016x}"


def version_of(term: int, counter: int) -> ChunkVersion:
    """The chunk version of grant number ``counter`` of the leader in ``term``."""
    assert 0 < term < 1 << 31, term
    assert 0 <= counter < 1 << 32, counter
    return ChunkVersion(term << 32 | counter)
