"""The paths of inodes, for messages. Does no I/O.

A path may name a private directory, so a machine with limited access is shown none.
"""

from ...fs.escapes import on_one_line
from ...fs.ids import ROOT
from .tables.catalog import Tables

DEPTH_MAX = 100


def shown_path(tables: Tables, inode: int) -> str | None:
    """The path of an inode's primary link, safe for a terminal. None if the inode is deleted or
    too deep."""
    names: list[bytes] = []
    while inode != ROOT:
        link = next(tables.back_references.of(inode), None)
        if link is None or len(names) == DEPTH_MAX:
            return None
        names.append(link.name)
        inode = link.directory
    return on_one_line((b"/" + b"/".join(reversed(names))).decode(errors="backslashreplace"))


def shown_file(tables: Tables, inode: int) -> str:
    """A file for a message: its path, or else its inode number."""
    return shown_path(tables, inode) or f"inode {inode}"
