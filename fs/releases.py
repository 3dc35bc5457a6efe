"""The releases that processes state, as listings show and compare them. Does no I/O."""

import re

from .. import __version__

THIS_RELEASE = __version__
UNSTATED = "0.6 or older"
"""Processes state their release from 0.7 on."""

_RELEASE = re.compile(r"([0-9]{1,9}(?:\.[0-9]{1,9}){0,3})([-+.0-9A-Za-z]{0,32})")


def release_of(stated: str) -> str:
    """The release of a process that has stated this text. Empty if the text is no release: it
    comes from another machine, and is shown on terminals."""
    if not stated:
        return UNSTATED
    return stated if _RELEASE.fullmatch(stated) else ""


def release_order(release: str) -> tuple[list[int], bool, str]:
    """A sort key, the oldest first. A release with a suffix, such as 0.8.0rc1, precedes 0.8.0."""
    parts = _RELEASE.match(release)
    numbers, suffix = parts.groups() if parts else ("0", "")
    return [int(number) for number in numbers.split(".")], not suffix, suffix
