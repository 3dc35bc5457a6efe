"""The users and groups of the cluster, by name. Inodes have only their numbers."""

from collections.abc import Iterator

from ....fs.codec import decode, pack
from ....fs.messages.people import NamedGroup, People, Person
from .. import keys
from ..kv import KeyValue


class PeopleTable:
    """All users and groups."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv

    def user(self, name: str) -> Person | None:
        """The user of this name, even if removed."""
        packed = self._kv.get(keys.PERSON + name.encode())
        return None if packed is None else decode(Person, packed)

    def put_user(self, user: Person) -> None:
        self._kv.put(keys.PERSON + user.name.encode(), pack(user))

    def put_group(self, group: NamedGroup) -> None:
        self._kv.put(keys.NAMED_GROUP + group.name.encode(), pack(group))

    def users(self) -> Iterator[Person]:
        """Every user, by name."""
        return (decode(Person, packed) for _, packed in self._kv.scan(keys.PERSON))

    def groups(self) -> Iterator[NamedGroup]:
        """Every group, by name."""
        return (decode(NamedGroup, packed) for _, packed in self._kv.scan(keys.NAMED_GROUP))

    def all(self) -> People:
        """The reply to a ``ListPeople``."""
        return People(list(self.users()), list(self.groups()))
