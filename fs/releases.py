"""The releases that processes state, as listings and refusals show them. Does no I/O."""

import re

THIS_RELEASE = "0.8.0"

_RELEASE = re.compile(r"[0-9]{1,9}(\.[0-9]{1,9}){0,3}[-+.0-9A-Za-z]{0,32}")


def release_of(stated: str) -> str:
    """The release of a process that has stated this text. Empty if the text is no release: it
    comes from another machine, and is shown on terminals."""
    return stated if _RELEASE.fullmatch(stated) else ""
