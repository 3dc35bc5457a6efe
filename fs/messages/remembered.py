"""The format of the file in which a machine stores the metaservers that it has discovered. Pure."""

import msgspec

from .places import ServerPlace
from .raft import Configuration

FILE = "members"
REMEMBERED_MAX = 32
_UNIX = "unix:"


class Remembered(msgspec.Struct, frozen=True):
    """The content of the file.

    ``removed``: the ids of former members. ``moved``: the new address for an old one that the group
    may still report.
    """

    places: list[ServerPlace] = []
    removed: list[int] = []
    moved: dict[str, str] = {}

    def merged(self, newer: "Remembered") -> "Remembered":
        """Merge two views. The addresses in ``newer`` take precedence."""
        removed = {*self.removed, *newer.removed}
        updated = {place.server for place in newer.places}
        older = [place for place in self.places if place.server not in updated]
        places = [one for one in (*newer.places, *older) if one.server not in removed]
        in_use = {address for place in places for address in place.addresses}
        moved = {old: new for old, new in (self.moved | newer.moved).items() if old in in_use}
        kept = sorted(places[:REMEMBERED_MAX], key=lambda place: place.server)
        return Remembered(kept, sorted(removed), moved)

    def addresses_of(self, place: ServerPlace) -> list[str]:
        """The network addresses of a member, a new one before the old one."""
        old = [address for address in place.addresses if not address.startswith(_UNIX)]
        return [*(self.moved[address] for address in old if address in self.moved), *old]

    def addresses(self) -> list[str]:
        """The network addresses of all members."""
        return list(dict.fromkeys(a for place in self.places for a in self.addresses_of(place)))


def remembered_of(configuration: Configuration) -> Remembered:
    """The part of a configuration that is stored."""
    return Remembered(list(configuration.places), list(configuration.removed))


def decode(content: bytes) -> Remembered:
    """Decode the file. Damaged content counts as empty."""
    try:
        return msgspec.json.decode(content, type=Remembered)
    except (msgspec.DecodeError, UnicodeError):
        return Remembered()
