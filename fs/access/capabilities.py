"""Capabilities, which authorise a client to use one chunk. Does no I/O.

A metaserver issues a capability for each chunk in a layout. It is a message authentication code
over the chunk handle and the right: keyed BLAKE2 (RFC 7693, section 1), with a key that the
metaservers share with the chunkservers. Clients cannot forge it, and a chunkserver verifies it
locally, as with the block access tokens of HDFS. It is valid until the keys are rotated.
"""

from collections.abc import Iterable, Sequence
from enum import Enum
from hashlib import blake2b
from hmac import compare_digest

from ..codec import pack

CAPABILITY_BYTES = 16
KEY_BYTES = 32


class Right(Enum):
    """The operations that a capability allows. The values are input to the authentication code."""

    READ = False
    READ_WRITE = True
    WRITE_ONLY = 2
    """For a client that may not read the file."""


TO_READ = (Right.READ, Right.READ_WRITE)
TO_WRITE = (Right.READ_WRITE, Right.WRITE_ONLY)
TO_SYNC = (*TO_WRITE, Right.READ)


def capability(key: bytes, handle: int, right: Right) -> bytes:
    """Compute the capability for a chunk."""
    return blake2b(pack((handle, right.value)), key=key, digest_size=CAPABILITY_BYTES).digest()


def allows(presented: bytes, keys: Iterable[bytes], handle: int, rights: Sequence[Right]) -> bool:
    """Whether the presented capability matches one of the keys and one of the rights."""
    return any(
        compare_digest(presented, capability(key, handle, right))
        for key in keys
        for right in rights
    )
