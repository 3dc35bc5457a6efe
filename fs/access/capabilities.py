"""Capabilities: what lets a client use one chunk. Pure.

A metaserver gives one with each place in a layout. It is a code for the chunk and the right, made
with a key that the metaservers share with the chunkservers: BLAKE2 with a key (RFC 7693, section
1). Clients cannot make one, and a chunkserver can check it without asking, as with the block access
tokens of HDFS. It is valid until the keys are changed.
"""

from collections.abc import Iterable, Sequence
from enum import Enum
from hashlib import blake2b
from hmac import compare_digest

from ..codec import pack

CAPABILITY_BYTES = 16
KEY_BYTES = 32


class Right(Enum):
    """What a capability allows. The values are part of the code."""

    READ = False
    READ_WRITE = True
    WRITE_ONLY = 2
    """For a client that may not read the file. Chunkservers of release 0.2 refuse it."""


TO_READ = (Right.READ, Right.READ_WRITE)
TO_WRITE = (Right.READ_WRITE, Right.WRITE_ONLY)
TO_SYNC = (*TO_WRITE, Right.READ)


def capability(key: bytes, handle: int, right: Right) -> bytes:
    """The capability for a chunk."""
    return blake2b(pack((handle, right.value)), key=key, digest_size=CAPABILITY_BYTES).digest()


def allows(shown: bytes, keys: Iterable[bytes], handle: int, rights: Sequence[Right]) -> bool:
    """Whether a client has shown a capability of one of the keys, with one of the rights."""
    return any(
        compare_digest(shown, capability(key, handle, right)) for key in keys for right in rights
    )
