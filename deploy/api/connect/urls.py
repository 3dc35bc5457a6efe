"""Splits ``tidefs://host:port/path`` into a SOURCE and a path."""

from ...admin.access.joining import split_token
from ...admin.leader.sources import parse_source
from ...admin.library_errors import library_errors

SCHEME = "tidefs://"
_FORM = f"write {SCHEME}host:port/path, with several host:port separated by commas"


def is_url(text: str) -> bool:
    """Whether a text has the scheme of TideFS, in any case (RFC 3986, section 3.1)."""
    return text[: len(SCHEME)].lower() == SCHEME


def split_url(url: str) -> tuple[str, str]:
    """The SOURCE of a URL, and its absolute path. The path is taken literally: ``%``, ``?`` and
    ``#`` are characters of names. Raises ValueError."""
    source, _, path = url[len(SCHEME) :].partition("/")
    shown = url.replace(source, source.rpartition("@")[2], 1)  # a token is secret
    if not is_url(url) or not source.strip():
        raise ValueError(f"{shown!r} does not name a cluster: {_FORM}")
    try:
        with library_errors():
            is_address = parse_source(split_token(source)[1]).directory is None
    except ValueError:
        is_address = False
    if not is_address:
        raise ValueError(f"{shown!r} has no valid token or address: {_FORM}")
    return source, f"/{path}"


def split_file_url(url: str) -> tuple[str, str]:
    """Like ``split_url``, but the SOURCE of ``tidefs:///path`` is empty: the caller has another
    way to name the cluster."""
    rest = url[len(SCHEME) :]
    return ("", rest) if is_url(url) and rest.startswith("/") else split_url(url)
