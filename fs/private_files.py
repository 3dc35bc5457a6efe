"""Creates local files that only their owner can read, under any umask."""

import os


def opener(path: str, flags: int) -> int:
    """For the parameter ``opener`` of ``open``. An existing file keeps its mode."""
    return os.open(path, flags, 0o600)
