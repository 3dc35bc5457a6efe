"""Formats FUSE requests and replies for the access log (docs/guides/find-load.md).

Only the fields that the tables name are shown. They name no file data and no value of an extended
attribute.
"""

import errno
from collections.abc import Callable, Iterable
from typing import Any

from .nodeids import INODE_MASK
from .protocol import structures as s
from .protocol.opcodes import F_RDLCK, F_UNLCK, F_WRLCK, NAMES, ROOT_NODE, Opcode, SetAttrValid
from .protocol.requests import GID, NODEID, OPCODE, PID, UID, Arguments, Header
from .st_ino import Numbering

Fields = Iterable[tuple[str, Any]]


def _by_opcode(table: dict[str, str]) -> dict[int, list[str]]:
    return {Opcode[name]: row.split() for names, row in table.items() for name in names.split()}


ARGUMENTS = _by_opcode(
    {
        "LOOKUP UNLINK RMDIR REMOVEXATTR": "name",
        "FORGET": "lookups",
        "BATCH_FORGET": "inodes",
        "SETATTR": "_ fh size _ atime mtime _ _ _ _ mode uid gid",
        "SYMLINK": "name target",
        "MKNOD": "mode device umask name",
        "MKDIR": "mode umask name",
        "RENAME": "to_inode name to_name",
        "RENAME2": "to_inode flags name to_name",
        "LINK": "from_inode name",
        "OPEN OPENDIR": "flags",
        "CREATE": "flags mode umask _ name",
        "TMPFILE": "flags mode umask",
        "READ WRITE READDIR READDIRPLUS": "fh offset size",
        "FLUSH RELEASE RELEASEDIR": "fh",
        "FSYNC FSYNCDIR": "fh datasync",
        "SETXATTR": "size flags _ name",
        "GETXATTR": "size name",
        "LISTXATTR": "size",
        "GETLK SETLK SETLKW": "fh _ start end type _ flock",
        "FALLOCATE": "fh offset size flags",
        "LSEEK": "fh offset whence",
        "COPY_FILE_RANGE COPY_FILE_RANGE_64": "fh offset to_inode to_fh to_offset size",
    }
)
"""The names of the leading arguments of each decoder (`protocol/requests.py`); ``_`` hides one."""

RESULTS = {
    Opcode[name]: (structure, fields)
    for names, structure, fields in (
        ("LOOKUP MKNOD MKDIR SYMLINK LINK", s.ENTRY_REPLY, {"inode": 3}),
        ("CREATE TMPFILE", s.CREATE_REPLY, {"inode": 3, "fh": -2}),
        ("GETATTR SETATTR", s.ATTR_REPLY, {"size": 6, "mode": 14}),
        ("OPEN OPENDIR", s.OPEN_REPLY, {"fh": 3}),
        ("WRITE COPY_FILE_RANGE", s.WRITE_REPLY, {"bytes": 3}),
        ("COPY_FILE_RANGE_64", s.OFFSET_REPLY, {"bytes": 3}),
        ("LSEEK", s.OFFSET_REPLY, {"offset": 3}),
        ("GETLK", s.LK_REPLY, {"type": 5}),
    )
    for name in names.split()
}
"""The structure of each reply, and the positions of the fields to show."""

PAYLOADS = {Opcode[name] for name in ("READ", "READDIR", "READDIRPLUS", "READLINK")}
"""Replies of which only the length is shown."""

_LOCK_TYPES = {F_RDLCK: "read", F_WRLCK: "write", F_UNLCK: "unlock"}
_ESCAPES = {'"': '\\"', "\\": "\\\\", "\n": "\\n", "\t": "\\t"}


class AccessFormat:
    """Formats the messages of a mount that shows the inode ``root``, with the inode numbers of
    stat(2)."""

    def __init__(self, root: int, numbering: Numbering) -> None:
        self._root = root
        self._numbering = numbering
        self._formats: dict[str, Callable[[Any], object]] = {
            **dict.fromkeys(("inode", "to_inode", "from_inode"), self._st_ino),
            **dict.fromkeys(("name", "to_name", "target"), quoted),
            **dict.fromkeys(("mode", "umask"), "0{:o}".format),
            "flags": hex,
            "inodes": len,
            "type": _LOCK_TYPES.get,
        }

    def request(self, header: Header, arguments: Arguments) -> str:
        """The caller, the operation and its arguments."""
        opcode = header[OPCODE]
        fields: Fields = zip(ARGUMENTS.get(opcode, ()), arguments, strict=False)
        if opcode == Opcode.SETATTR and arguments:
            fields = _only_valid(SetAttrValid(arguments[0]), fields)
        if header[NODEID]:
            fields = [("inode", header[NODEID]), *fields]
        caller = f"uid:{header[UID]},gid:{header[GID]},pid:{header[PID]}"
        return f"[{caller}] {NAMES.get(opcode, f'opcode_{opcode}')} ({self._join(fields)})"

    def result(self, opcode: int, reply: bytes) -> str:
        """The outcome. ``reply`` may lack its payload."""
        length, error, _ = s.OUT_HEADER.unpack_from(reply)
        if error:
            return errno.errorcode.get(-error, f"errno_{-error}")
        if opcode in PAYLOADS:
            return f"OK (bytes={length - s.OUT_HEADER.size})"
        if opcode not in RESULTS:
            return "OK"
        structure, positions = RESULTS[Opcode(opcode)]
        values = structure.unpack_from(reply)
        fields = {name: values[position] for name, position in positions.items()}
        if fields.get("inode") == 0:  # an absence that the kernel may cache (fuse_lookup_name)
            return "ENOENT"
        return f"OK ({self._join(fields.items())})"

    def _join(self, fields: Fields) -> str:
        return ",".join(
            f"{name}={self._formats.get(name, str)(value)}" for name, value in fields if name != "_"
        )

    def _st_ino(self, node: int) -> int:
        return self._numbering(self._root if node == ROOT_NODE else node & INODE_MASK)


def _only_valid(valid: SetAttrValid, fields: Fields) -> Fields:
    """The attributes that a SETATTR changes."""
    flags = SetAttrValid.__members__
    for name, value in fields:
        if valid & flags.get(name.upper(), 0):
            yield name, "now" if valid & flags.get(f"{name.upper()}_NOW", 0) else value


def quoted(name: bytes) -> str:
    """A name in double quotes. Bytes that are not printable UTF-8 text are escaped as in C."""
    text = name.decode(errors="surrogateescape")
    if not text.isprintable() or '"' in text or "\\" in text:
        text = "".join(map(_escaped, text))
    return f'"{text}"'


def _escaped(character: str) -> str:
    if character in _ESCAPES:
        return _ESCAPES[character]
    if character.isprintable():
        return character
    return "".join(f"\\x{byte:02x}" for byte in character.encode(errors="surrogateescape"))
