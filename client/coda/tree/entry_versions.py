"""The version of each entry of the local tree: that of its directory in the last reply that has
stated the entry, or its absence. Does no I/O.

Replies arrive in any order, and an entry takes its value from the newest one. No reply outlives the
process, so the versions are not stored.
"""

from collections.abc import Iterable

NAMES_MAX = 4_096
"""Beyond this many versions in one directory, all its entries count as being at the highest one. A
delayed reply is then ignored until the directory is listed again."""


class EntryVersions:
    """The versions of one tree."""

    def __init__(self) -> None:
        self._of_all: dict[int, int] = {}
        """For each directory, the version of the entries that are not in ``_of_names``."""
        self._of_names: dict[int, dict[bytes, int]] = {}

    def of(self, directory: int, name: bytes) -> int:
        """The version of an entry; 0: no reply has stated it."""
        stated = self._of_names.get(directory, {}).get(name, 0)
        return max(stated, self._of_all.get(directory, 0))

    def stated(self, directory: int, names: Iterable[bytes], version: int) -> None:
        """Record that a reply has stated some entries."""
        if version <= self._of_all.get(directory, 0):
            return
        versions = self._of_names.setdefault(directory, {})
        for name in names:
            versions[name] = max(version, versions.get(name, 0))
        if len(versions) > NAMES_MAX:
            self.listed(directory, max(versions.values()))

    def listed(self, directory: int, version: int) -> None:
        """Record that all entries are at least at this version."""
        self._of_all[directory] = max(version, self._of_all.get(directory, 0))
        versions = self._of_names.pop(directory, {})
        if later := {name: stated for name, stated in versions.items() if stated > version}:
            self._of_names[directory] = later

    def forget(self, directory: int) -> None:
        """Drop the versions of a directory whose entries are evicted."""
        self._of_all.pop(directory, None)
        self._of_names.pop(directory, None)
