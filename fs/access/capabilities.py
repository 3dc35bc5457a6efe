"""Capabilities: what lets a client use one chunk. Pure.

A metaserver gives one with each place in a layout. It is a code for the chunk and the right, made
with a key that the metaservers share with the chunkservers: BLAKE2 with a key (RFC 7693, section
1). Clients cannot make one, and a chunkserver can check it without asking, as with the block access
tokens of HDFS. It is valid until the keys are changed.
"""

from collections.abc import Iterable
from hashlib import blake2b
from hmac import compare_digest

from ..codec import pack

CAPABILITY_BYTES = 16
KEY_BYTES = 32


def capability(key: bytes, handle: int, *, write: bool) -> bytes:
    """The one for a chunk. One to write also lets its holder read."""
    return blake2b(pack((handle, write)), key=key, digest_size=CAPABILITY_BYTES).digest()


def allows(shown: bytes, keys: Iterable[bytes], handle: int, *, write: bool) -> bool:
    """Whether a capability that a client has shown is one of these keys for this chunk."""
    rights = (True,) if write else (False, True)
    return any(
        compare_digest(shown, capability(key, handle, write=right))
        for key in keys
        for right in rights
    )
