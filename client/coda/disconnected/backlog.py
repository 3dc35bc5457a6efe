"""What a cache holds that the servers lack."""

from typing import NamedTuple


class Backlog(NamedTuple):
    """The pending work in a cache. ``refused``: the number of ``conflicts`` whose change is not on
    the servers, because it was refused or is damaged."""

    changes: int = 0
    conflicts: int = 0
    refused: int = 0
