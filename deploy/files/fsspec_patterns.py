"""Decides what fsspec's bulk operations do with patterns, lists and names like ``what?``."""

import os
import warnings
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
        olds = fs._strip_protocol(list(sources) if is_list(sources) else [sources])
        news = fs._strip_protocol(list(destination))
        if len(olds) != len(news):
            raise ValueError(f"mv needs a destination for each source: {len(news)} for {len(olds)}")
        return list(zip(olds, news, strict=True))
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


def omits_link(fs: Any, path: str, roots: set[str] | None) -> bool:
    """Warn and return True if a recursive copy of ``roots`` cannot copy a path: a symbolic link
    that is dangling, or that leads to a directory that the walk has not entered."""
    if roots is None or not fs.connection.lstat(path).is_symlink():
        return False
    if fs.isfile(path) or (path in roots and fs.isdir(path)):
        return False
    message = f"tidefs: the symbolic link {path} was not copied; `tidefs cp -r` copies links"
    warnings.warn(message, RuntimeWarning, stacklevel=5)
    return True
