"""Decides what fsspec's bulk operations do with patterns, lists and names like ``what?``."""

import os
import warnings
from collections.abc import Iterator
from glob import has_magic
from typing import Any

from fsspec import AbstractFileSystem
from fsspec.utils import other_paths


def is_pattern(fs: Any, path: str) -> bool:
    """Whether a path is a pattern. The name of an existing entry never is."""
    return has_magic(path) and not fs.lexists(path)


def is_list(paths: Any) -> bool:
    """Whether an argument has several paths."""
    return not isinstance(paths, str | os.PathLike)


def has_slash(path: Any) -> bool:
    """Whether a path ends in a slash, which ``_strip_protocol`` removes."""
    return os.fsdecode(path).endswith("/")


def expand(fs: Any, paths: Any, recursive: bool, maxdepth: int | None, **options: Any) -> list[str]:
    """fsspec's ``expand_path``, in which each name of an existing entry is literal."""
    found: set[str] = set()
    stripped = [fs._strip_protocol(path) for path in (paths if is_list(paths) else [paths])]
    are_literal = options.pop("assume_literal", False)
    for path in stripped:
        is_literal = options["assume_literal"] = are_literal or not is_pattern(fs, path)
        try:
            found.update(AbstractFileSystem.expand_path(fs, [path], recursive, maxdepth, **options))
        except FileNotFoundError:
            if recursive and maxdepth != 1 and not is_literal:  # fsspec skips all others in a list
                raise
    if not found:
        raise FileNotFoundError(stripped)
    return sorted(found)


def matches(fs: Any, paths: Any) -> list[str]:
    """The paths that a path, a pattern or a list of these stands for. A pattern must match."""
    found: dict[str, None] = {}
    for given in paths if is_list(paths) else [paths]:
        path = fs._strip_protocol(given)
        matched = fs.glob(path + "/" * has_slash(given)) if is_pattern(fs, path) else []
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
        is_into = fs.isdir(target) or (has_slash(destination) and not fs.isdir(source))
        if source == target or not (is_into or is_pattern(fs, source)):
            return [(source, target)]
    olds = outermost(matches(fs, sources))
    news = [os.path.join(target, os.path.basename(old)) for old in olds]
    if len(set(news)) < len(news):
        raise ValueError(f"several sources have the same name, and would collide in {target}")
    return list(zip(olds, news, strict=True))


def copies(
    fs: Any, sources: Any, target_fs: Any, destination: Any, recursive: bool, maxdepth: int | None
) -> tuple[list[str], list[str]]:
    """The source and the target of each step of ``copy``, ``get`` or ``put``. The rules are those
    of fsspec, whose own code would take an IPv6 address or a name like ``run[2]`` for a pattern."""
    if is_list(sources) and is_list(destination):
        return list(sources), list(destination)
    paths = expand(fs, sources, recursive, maxdepth)
    if not is_list(sources) and (not recursive or maxdepth is not None):
        paths = [path for path in paths if not fs.isdir(path)]
    if not paths:
        return [], []
    if is_list(destination):
        return paths, other_paths(paths, list(destination))
    target = target_fs._strip_protocol(destination)
    if is_list(sources):
        targets = other_paths(paths, target, flatten=True)
    elif is_pattern(fs, fs._strip_protocol(sources)):
        targets = other_paths(paths, target, exists=len(paths) == 1)
    else:
        is_into = not has_slash(sources) and (has_slash(destination) or target_fs.isdir(target))
        targets = other_paths(paths, target, exists=is_into)
    return paths, [target_path or "/" for target_path in targets]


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
