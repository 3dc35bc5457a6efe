"""Decides what fsspec's bulk operations do with patterns, lists and names like ``what?``."""

import os
from collections.abc import Callable, Iterator
from glob import has_magic
from typing import Any


def is_pattern(fs: Any, path: str) -> bool:
    """Whether a path is a pattern. The name of an existing entry never is."""
    return has_magic(path) and not fs.lexists(path)


def is_list(paths: Any) -> bool:
    """Whether an argument has several paths."""
    return not isinstance(paths, str | os.PathLike)


def matches(fs: Any, paths: Any) -> list[str]:
    """The paths that a path, a pattern or a list of these stands for. A pattern must match."""
    found: dict[str, None] = {}
    for path in map(fs._strip_protocol, paths if is_list(paths) else [paths]):
        matched = fs.glob(path) if is_pattern(fs, path) else []
        found |= dict.fromkeys(matched or [path])
    return list(found)


def outermost(paths: list[str]) -> list[str]:
    """The paths that are not below another one."""
    known = set(paths)
    return [path for path in paths if known.isdisjoint(_ancestors(path))]


def _ancestors(path: str) -> Iterator[str]:
    while (parent := os.path.dirname(path)) != path:
        yield (path := parent)


def moves(fs: Any, sources: Any, destination: Any) -> list[tuple[str, str]]:
    """The old and new path of each rename that ``mv`` makes."""
    if is_list(destination):
        olds = sources if is_list(sources) else [sources]
        return list(
            zip(*(map(fs._strip_protocol, one) for one in (olds, destination)), strict=True)
        )
    target = fs._strip_protocol(destination)
    if not is_list(sources):
        source = fs._strip_protocol(sources)
        is_into = os.fspath(destination).endswith("/") or fs.isdir(target)
        if source == target or not (is_into or is_pattern(fs, source)):
            return [(source, target)]
    olds = outermost(matches(fs, sources))
    news = [os.path.join(target, os.path.basename(old)) for old in olds]
    if len(set(news)) < len(news):
        raise ValueError(f"several sources have the same name, and would collide in {target}")
    return list(zip(olds, news, strict=True))


def transfer(
    fs: Any, source: Any, destination: Any, is_directory: Callable[[str], bool]
) -> tuple[Any, Any]:
    """The arguments for fsspec's ``get`` or ``copy``, which would take an IPv6 address or a name
    like ``what?`` for a pattern, and therefore the destination for a directory."""
    if is_list(source) or is_list(destination):
        return source, destination
    path, target = fs._strip_protocol(source), os.fspath(destination)
    if has_magic(path) and fs.isfile(path) and not (target.endswith("/") or is_directory(target)):
        return [path], [target]
    return path.rstrip("/") + "/" if os.fspath(source).endswith("/") else path, target
