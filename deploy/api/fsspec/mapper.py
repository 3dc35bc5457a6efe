"""A mapping of keys to files that hides no error."""

from contextlib import suppress

from fsspec.mapping import FSMap


class Mapper(FSMap):  # type: ignore[misc]
    """When the base class removes keys, it takes an outage for a missing key."""

    def __delitem__(self, key: str) -> None:
        try:
            self.delitems([key])
        except self.missing_exceptions as error:
            raise KeyError(key) from error

    def clear(self) -> None:
        with suppress(FileNotFoundError):
            self.fs.rm(self.root, recursive=True)
            self.fs.mkdir(self.root)

    def __reduce__(self) -> tuple[object, ...]:
        return Mapper, super().__reduce__()[1]
