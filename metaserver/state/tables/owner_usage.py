"""The usage of each user and each group in each volume. It is exact, and excludes the trash."""

from collections.abc import Iterator

from ....fs.messages.quotas import Owner, OwnerKind, Used
from .. import keys
from ..kv import KeyValue
from .counters import Counters
from .inode import Inode

__all__ = ["Owner", "OwnerKind", "OwnerUsage", "Used", "key_of", "owner_in", "owners_of"]


def owners_of(inode: Inode) -> tuple[Owner, Owner]:
    """The user and the group to which an inode is charged."""
    volume = inode.volume
    return Owner(volume, OwnerKind.USER, inode.uid), Owner(volume, OwnerKind.GROUP, inode.gid)


class OwnerUsage:
    """The usage of all owners."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv
        self.counters = Counters(kv, len(Used._fields))

    def of(self, owner: Owner) -> Used:
        """The usage of one owner."""
        return Used(*self.counters.get(key_of(owner)))

    def count(self, inode: Inode, sign: int) -> None:
        """Add an inode to the usage of its owners, or subtract it (-1)."""
        for owner in owners_of(inode):
            self.counters.add(key_of(owner), (inode.stored_bytes, 1), sign)

    def owners(self, volume: int | None = None, after: Owner | None = None) -> Iterator[Owner]:
        """All owners that use something, in one volume or in all."""
        prefix = keys.OWNER_USAGE if volume is None else keys.numbered(keys.OWNER_USAGE, volume)
        for key, _ in self._kv.scan(prefix, b"" if after is None else key_of(after)):
            yield owner_in(key)


def owner_in(key: bytes) -> Owner:
    """The owner in the key of its usage or of its quota."""
    return Owner(keys.first_number(key), key[16], keys.last_number(key))


def key_of(owner: Owner) -> bytes:
    """The key of the usage of an owner."""
    return keys.tripled(keys.OWNER_USAGE, *owner)
