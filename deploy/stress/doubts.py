"""The files whose contents a known bug can have made differ between the mounts.

The workloads list them for the process that compares the mounts.
"""

from pathlib import Path

import msgspec

from .checkers.excuses import Usage
from .model import Setting


def add(setting: Setting, usage: Usage) -> None:
    """Offer an excuse for the file of ``usage.first``, which is relative to the mount point."""
    with _path(setting).open("ab", buffering=0) as file:
        file.write(msgspec.json.encode(usage) + b"\n")


def listed(setting: Setting) -> dict[str, Usage]:
    """The excuses that were offered in the round, by file."""
    lines = _path(setting).read_bytes().splitlines() if _path(setting).exists() else []
    usages = (msgspec.json.decode(line, type=Usage) for line in lines)
    return {usage.first.file: usage for usage in usages}


def _path(setting: Setting) -> Path:
    return Path(setting.scratch, f"doubts-{setting.number}")
