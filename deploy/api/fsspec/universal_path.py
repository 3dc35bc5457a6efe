"""``UPath("tidefs://...")``: universal_pathlib finds the class by the entry point in setup.cfg."""

from contextlib import suppress

from fsspec import get_filesystem_class
from upath import UPath

from . import urls

get_filesystem_class("tidefs")  # UPath parses URLs only with classes that fsspec has loaded


class TidePath(UPath):
    """A path whose text is a URL with the address of its cluster."""

    __slots__ = ()

    def __str__(self) -> str:
        """With a volume, a complete URL would name another file. And fsspec refuses a URL beside a
        ``source`` that is spelt differently, as one with a token is."""
        source, volume = map(self.storage_options.get, ("source", "volume"))
        if self.is_absolute() and isinstance(source, str) and not volume:
            with suppress(ValueError, OSError):  # the first operation reports a bad source
                url = urls.url_of(urls.addresses_of(source), self.path)
                if urls.split(url)[0] == source:
                    return url
        return super().__str__()
