"""The arguments of ``tidefs.connect``, checked."""

import math
import os
from typing import NamedTuple, Self

from ....client.modes import MODES
from .urls import is_url, split_url


class Settings(NamedTuple):
    """All that is needed to connect again. A token is not: it was exchanged for an identity."""

    source: str
    root: str
    volume: str | None
    mode: str | None
    read_only: bool
    timeout: float | None
    connect_timeout: float
    host: str | None
    top: int | None = None
    """The inode in which the first connection has resolved ``root``. The access determines it."""
    follow_symlinks: bool = True

    def checked(self) -> Self:
        """The settings with the path of a URL as their root. Raises ValueError."""
        if self.mode is not None and self.mode not in MODES:
            raise ValueError(f"mode {self.mode!r} is unknown; use one of {', '.join(MODES)}")
        _check_seconds("connect_timeout", self.connect_timeout)
        if self.timeout is not None:
            _check_seconds("timeout", self.timeout)
        for name, value in (("volume", self.volume), ("host", self.host)):
            if value is not None and not (isinstance(value, str) and value):
                raise ValueError(f"{name} must be a name or None, not {value!r}")
        if not is_url(self.source):
            return self
        source, path = split_url(self.source)
        if path != "/" and self.root != "/":
            raise ValueError("the URL has a path, which is the root: omit the argument `root`")
        return self._replace(source=source, root=self.root if path == "/" else path)

    @property
    def timeout_ms(self) -> int | None:
        return None if self.timeout is None else math.ceil(self.timeout * 1000)


def text_of(path: str | os.PathLike[str]) -> str:
    """A SOURCE as text. A path object is a directory, whatever its name looks like."""
    return path if isinstance(path, str) else os.path.abspath(os.fsdecode(path))


def _check_seconds(name: str, value: float) -> None:
    if not (isinstance(value, int | float) and 0 < value < math.inf):
        raise ValueError(f"{name} must be a positive number of seconds, not {value!r}")
