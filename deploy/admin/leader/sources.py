"""Parses the argument SOURCE: a cluster directory, or metaserver addresses."""

import os
import re
import unicodedata
from pathlib import Path
from typing import NamedTuple

from ....client.mount.probe import check_answers
from ....fs import local_paths
from ...local_cluster.cluster_directory import CLUSTER_FILE, is_cluster
from ...terminal.exits import Exit, Failure

_HOST_AND_PORT = re.compile(r"(?:\[[0-9A-Fa-f:.]+\]|[^\s:/,@\[\]]+):(?P<port>\d+)")
_TOKEN_AND_ADDRESSES = re.compile(r"[A-Za-z2-7]{40}@.*")
_EXPLICIT_PATH = ("/", "./", "../")

_HOST = (
    r"\d+(\.\d+){2,}\.?|localhost"
    r"|[\w-]+(\.[\w-]+)+\.[a-z]{2,}\.?"
    r"|[\w-]+\.(local|localdomain|lan|internal|com|org|net|edu|io)\.?"
)
_MISTAKES = (
    (
        re.compile(r".*@.*|[a-z2-7]{32,}", re.IGNORECASE),
        "looks like a token or a login name; copy all of TOKEN@host:port, which `tidefs mount`,"
        " `tidefs join` and the Python API take, or give host:port",
    ),
    (
        re.compile(rf"(.*,)?({_HOST})([,;].*)?|\d+(\.\d+){{3}}\D.*", re.IGNORECASE),
        "looks like an address without a valid port; give host:port, and no path",
    ),
    (
        re.compile(r"\[?([0-9a-f]*:){2}[0-9a-f:.]*\]?(,.*)?", re.IGNORECASE),
        "looks like an IPv6 address; give it in brackets and with a port: [address]:port",
    ),
    (
        re.compile(r".*[:,].*"),
        "looks like an address; give host:port[,host:port...], without a scheme or a path",
    ),
)
"""Patterns for the first component of a relative path, without whitespace, and their messages."""

HELP = (
    "the cluster directory, or the addresses of the metaservers, separated by commas: host:port,"
    " tcp:host:port or unix:/path"
)


class Source(NamedTuple):
    """A parsed SOURCE: either a local cluster directory or metaserver addresses."""

    directory: Path | None
    addresses: list[str]


def parse_source(text: str) -> Source:
    """Parse SOURCE; Failure(USAGE) when it is not valid.

    ``./name:1`` is a directory, ``name:1`` an address. Whitespace around addresses is ignored.
    """
    if not text.strip():
        raise Failure(Exit.USAGE, f"SOURCE is empty: give {HELP}")
    words = [word.strip() for word in text.split(",")]
    if words[0].startswith(("unix:", "tcp:")) or all(map(_HOST_AND_PORT.fullmatch, words)):
        return Source(None, [_address(word) for word in words])
    check_answers(text)
    _check_not_mistyped(text)
    return Source(Path(text), [])


def parse_directory(text: str) -> Path:
    """Parse a DIR in which a cluster may be created. Failure(USAGE) if it looks like an address or
    a token."""
    if not text.strip():
        raise Failure(Exit.USAGE, "DIR is empty: give a directory")
    _check_not_mistyped(text, "is not taken for a directory: it looks like an address or a token")
    return Path(text)


def unwrapped(text: str) -> str:
    """Remove the whitespace that mail and terminals insert into ``TOKEN@host:port``. Other text is
    returned unchanged."""
    compact = "".join(text.split())
    return compact if _TOKEN_AND_ADDRESSES.fullmatch(compact) else text


def _check_not_mistyped(text: str, reason: str = "") -> None:
    """Failure(USAGE) for a path that was probably meant as an address or a token, unless it holds
    a cluster. A new local file system would receive the files that belong on the servers."""
    if text.startswith(_EXPLICIT_PATH) or local_paths.exists(
        os.path.join(text, CLUSTER_FILE), if_unknown=False
    ):
        return
    first = "".join(text.partition("/")[0].split())
    found = next((why for pattern, why in _MISTAKES if pattern.fullmatch(first)), None)
    if found is not None:
        found = reason or found
    elif text != text.strip() or any(
        unicodedata.category(character) in ("Cc", "Cf") for character in first
    ):
        found = "has surrounding whitespace or an invisible character; remove that"
    else:
        return
    raise Failure(Exit.USAGE, f"{text!r} {found}. For a directory of this name, put ./ in front")


def parse_addresses(text: str) -> list[str]:
    """Parse addresses; Failure(USAGE) for anything else."""
    source = parse_source(text)
    if source.directory is not None:
        raise Failure(Exit.USAGE, f"{text!r} is not an address; give host:port")
    return source.addresses


def _address(word: str) -> str:
    """Normalise an address to ``unix:/path`` or ``tcp:host:port``."""
    if word.startswith("unix:"):
        if not word.startswith("unix:/"):
            raise Failure(Exit.USAGE, f"{word}: the path of a socket begins with /: unix:/path")
        return word
    host_and_port = word.removeprefix("tcp:")
    found = _HOST_AND_PORT.fullmatch(host_and_port)
    if found is None:
        raise Failure(Exit.USAGE, f"{word!r} is not an address; give host:port")
    if not 0 < int(found["port"]) < 1 << 16:
        raise Failure(Exit.USAGE, f"{word}: a port is a number from 1 to 65535")
    return f"tcp:{host_and_port}"


def check_exists(source: Source) -> None:
    """Failure(FOREIGN) when the source is a directory without a cluster."""
    if source.directory is not None and not is_cluster(source.directory):
        raise Failure(
            Exit.FOREIGN,
            f"there is no file system in {source.directory}: create one with `tidefs up"
            f" {source.directory}`, unless its disk is just not mounted yet",
        )
