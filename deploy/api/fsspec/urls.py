"""Converts between the URLs that fsspec passes and a SOURCE with a path."""

import ipaddress
import os
import re
from collections.abc import Callable
from typing import Any

from ...admin.access.joining import split_token
from ...admin.leader.sources import parse_source
from ...admin.library_errors import library_errors
from ..connect.connecting import text_of
from ..connect.urls import SCHEME, split_file_url

_IPV6 = re.compile(r"(?<=\[)[0-9A-Fa-f:.]+(?=\]:)")
_CUT_IN_IPV6 = re.compile(r"[^/]*//[^/]*\[[^\]/]*")
"""fsspec splits a URL at each ``::`` before a file system sees it (``fsspec.core._un_chain``)."""


def split(url: Any) -> tuple[str, str]:
    """The SOURCE of a URL or path, which may be empty, and the absolute path without a final
    slash."""
    source = ""
    path = os.fsdecode(url)
    if path.startswith(SCHEME):
        if _CUT_IN_IPV6.fullmatch(path):
            raise ValueError(
                "fsspec takes `::` for a chain of URLs: write all eight groups of an IPv6 address,"
                " as in [0:0:0:0:0:0:0:1]:7000, or give the address as the option `source`"
            )
        source, path = split_file_url(path)
    return _with_ipv6(source, lambda address: address.compressed), "/" + path.strip("/")


def options_in(url: str) -> dict[str, str]:
    """The storage options that a URL contains."""
    source, _ = split(url)
    return {"source": source} if source else {}


def portable(source: str | os.PathLike[str]) -> tuple[str, str | None]:
    """A SOURCE that is valid in any working directory, and the token that it contained."""
    text = text_of(source)
    if text.startswith(SCHEME):
        text, path = split(text)
        if path != "/":
            raise ValueError(f"the option `source` takes no path: omit {path!r}")
    with library_errors():
        token, rest = split_token(text)
        directory = parse_source(rest).directory
    if directory is not None:
        rest = os.path.abspath(directory)
    return rest, None if token is None else text


def addresses_of(source: str) -> list[str]:
    """The TCP addresses in a SOURCE, as ``host:port``."""
    with library_errors():
        found = parse_source(split_token(source)[1]).addresses
    plain = [address.removeprefix("tcp:") for address in found if address.startswith("tcp:")]
    return [_with_ipv6(server, lambda address: address.compressed) for server in plain]


def url_of(addresses: list[str], path: str) -> str:
    """A URL that fsspec can parse."""
    return SCHEME + _with_ipv6(",".join(addresses), lambda address: address.exploded) + path


def _with_ipv6(source: str, form: Callable[[ipaddress.IPv6Address], str]) -> str:
    return _IPV6.sub(lambda found: form(ipaddress.IPv6Address(found[0])), source)
