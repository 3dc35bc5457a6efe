"""Finds Git directories in the local tree, and parses their packed references. Pure."""

from __future__ import annotations

import re

from .tree import DEPTH_MAX, Tree

REFS, PACKED = b"refs", b"packed-refs"

Name = tuple[bytes, ...]
"""The path of a reference in its Git directory."""

REF_MAX_BYTES = 65
"""A SHA-256 object name in hexadecimal, and a line feed."""

ENTRIES = (b"HEAD", b"objects", REFS)
"""Every repository has these, bare or not (gitrepository-layout(5))."""

_PACKED_LINE = re.compile(rb"^([0-9a-f]{40,64}) (refs(?:/[^./\0\s][^/\0\s]*)+)$", re.MULTILINE)


def git_directory_of(tree: Tree, directory: int) -> tuple[int, list[bytes]] | None:
    """The Git directory that is or contains ``directory``, and the path components below it."""
    names: list[bytes] = []
    while len(names) < DEPTH_MAX:
        if all(tree.find(directory, name) for name in ENTRIES):
            return directory, names[::-1]
        dentry = tree.entry(directory)
        if dentry is None:
            break
        directory, name = dentry
        names.append(name)
    return None


def parse_packed(content: bytes) -> dict[Name, bytes]:
    """The references in ``packed-refs``, each with the contents of the equivalent loose file."""
    return {tuple(name.split(b"/")): value + b"\n" for value, name in _PACKED_LINE.findall(content)}
