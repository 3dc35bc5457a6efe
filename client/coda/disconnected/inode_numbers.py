"""Inode numbers of this machine and of the servers.

An inode that is created while no server answers gets a number of this machine's own. When the
servers have it, they have another number for it. Programs may know the first one (stat(2)), and the
kernel does. So it stays valid on this machine, and is translated in each message.

While there are servers, new inodes get numbers that the servers have reserved for this machine. If
the link goes before the servers hear of them, they get others from the servers, too. Pure.
"""

from collections.abc import Mapping
from typing import Any, TypeVar

from msgspec.structs import replace

from ....fs.attributes import Attributes
from ....fs.codec import pack, unpack
from ....fs.messages.base import Message, as_sent
from ....fs.messages.modlog import Made, Reintegrated
from ....metaserver.state import keys
from ....metaserver.state.kv import KeyValue
from . import records

M = TypeVar("M")

_ONE = frozenset({"inode", "parent", "new_parent", "source"})
_MANY = frozenset({"inodes", "open_inodes", "claims", "overwritten"})


class Numbers:
    """The inodes that have two numbers."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv
        self._there: dict[int, int] = {}
        self._here: dict[int, int] = {}
        self._not_there: set[int] = set()
        for key, packed in kv.scan(records.SERVER_NUMBER):
            self._note(keys.last_number(key), unpack(packed))

    def __bool__(self) -> bool:
        return bool(self._there)

    def add(self, here: int, there: int) -> None:
        """An inode of this machine has this number on the servers."""
        before = self.there(here)
        if self._here.get(before) == here:
            del self._here[before]
        if here == there:
            self.forget(here)
            return
        self._not_there.discard(here)
        self._kv.put(keys.numbered(records.SERVER_NUMBER, here), pack(there))
        self._note(here, there)

    def forget(self, inode: int) -> None:
        """An inode has one number only, or nobody will ask for it."""
        self._not_there.discard(inode)
        self._there.pop(inode, None)
        self._kv.delete(keys.numbered(records.SERVER_NUMBER, inode))

    def not_there(self, inode: int) -> None:
        """The servers do not know an inode with a number that they have reserved for it."""
        self._kv.put(keys.numbered(records.SERVER_NUMBER, inode), pack(records.NOT_THERE))
        self._not_there.add(inode)

    def is_only_here(self, inode: int) -> bool:
        """Whether no server knows the inode."""
        is_of_servers = inode < records.FIRST_LOCAL_INODE and inode not in self._not_there
        return not is_of_servers and inode not in self._there

    def _note(self, here: int, there: int) -> None:
        if there == records.NOT_THERE:
            self._not_there.add(here)
            return
        self._there[here] = there
        self._here.setdefault(there, here)

    def there(self, inode: int) -> int:
        """The servers' number of an inode."""
        return self._there.get(inode, inode)

    def here(self, inode: int) -> int:
        """This machine's number of an inode."""
        return self._here.get(inode, inode)

    def to_servers(self, message: M) -> M:
        """A request with the servers' numbers."""
        return _renumbered(message, self._there) if self._there else message

    def from_servers(self, message: M) -> M:
        """A reply with this machine's numbers."""
        return _renumbered(message, self._here) if self._here else message


def _renumbered(value: Any, numbers: Mapping[int, int]) -> Any:
    if isinstance(value, Attributes):
        number = numbers.get(value.inode)
        return value if number is None else replace(value, inode=number)
    if isinstance(value, list):
        return [_renumbered(one, numbers) for one in value]
    if not isinstance(value, Message):
        return value
    if isinstance(value, Reintegrated):
        versions = [(numbers.get(inode, inode), *rest) for inode, *rest in value.versions]
        return replace(value, versions=versions)
    if isinstance(value, Made):
        fields = list(as_sent(_renumbered(value.request, numbers)))
        return replace(value, fields=fields, inode=numbers.get(value.inode, value.inode))
    changed = {}
    for field in value.__struct_fields__:
        old: Any = getattr(value, field)
        new: Any
        if field in _ONE and isinstance(old, int):  # some replies have attributes there
            new = numbers.get(old, old)
        elif field in _MANY and isinstance(old, list):  # ``Space`` has a number of inodes
            new = [numbers.get(one, one) for one in old]
        elif isinstance(old, Message | list):
            new = _renumbered(old, numbers)
        else:
            continue
        if new != old:
            changed[field] = new
    return replace(value, **changed) if changed else value
