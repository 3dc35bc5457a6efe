"""A device that writes one line to the access log for each request that passes through it.

Only the fields that the tables name are shown. They name no file data and no value of an extended
attribute. docs/recipes/find-load.md describes the format.
"""

import errno
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime
from typing import Any, NamedTuple

from ...fs.codec import Buffer
from ...fs.ports.clock import Clock
from .device import Device
from .nodeids import INODE_MASK, mode_of
from .protocol import structures as s
from .protocol.opcodes import F_RDLCK, F_UNLCK, F_WRLCK, NAMES, ROOT_NODE, Opcode, SetAttrValid
from .protocol.replies import NS_PER_S
from .protocol.requests import (
    GID,
    NODEID,
    OPCODE,
    PID,
    UID,
    UNIQUE,
    Arguments,
    Header,
    MalformedRequestError,
    decode,
    decode_header,
)
from .protocol.structures import OUT_HEADER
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
        self.of_members: Mapping[int, Numbering] = {}
        """The numbering of each mode of member clusters."""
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
        numbering = self.of_members.get(mode_of(node), self._numbering)
        return numbering(self._root if node == ROOT_NODE else node & INODE_MASK)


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


WITHOUT_REPLY = {Opcode.FORGET, Opcode.BATCH_FORGET, Opcode.INTERRUPT, Opcode.NOTIFY_REPLY}
UNDELIVERED = "UNDELIVERED"
"""The result of a request whose reply did not reach the kernel."""


class AccessSink(NamedTuple):
    """The function that takes the lines, which must not block, and the clock for their times."""

    add: Callable[[str], None]
    clock: Clock


class _Request(NamedTuple):
    opcode: int
    text: str
    began_ns: int


class LoggedDevice(Device):
    """Logs each request when its reply is sent."""

    def __init__(self, descriptor: int, sink: AccessSink, formats: AccessFormat) -> None:
        super().__init__(descriptor)
        self._add, self._clock = sink
        self._formats = formats
        self._unanswered: dict[int, _Request] = {}

    def receive(self, buffers: list[memoryview]) -> int:
        length = super().receive(buffers)
        if length:
            self._received(buffers[0], length)
        return length

    def _received(self, buffer: memoryview, length: int) -> None:
        try:
            header = decode_header(buffer, length)
        except MalformedRequestError:
            return  # the dispatcher reports the error
        try:
            _, arguments = decode(buffer, length)
        except MalformedRequestError:
            arguments = ()
        text = self._formats.request(header, arguments)
        request = _Request(header[OPCODE], text, self._clock.monotonic_ns())
        if request.opcode in WITHOUT_REPLY:
            self._log(request, "OK", request.began_ns)
        else:
            self._unanswered[header[UNIQUE]] = request

    def send(self, reply: bytes | list[Buffer]) -> bool:
        ended_ns = self._clock.monotonic_ns()  # the woken caller may preempt this process
        is_accepted = super().send(reply)
        head = bytes(reply if isinstance(reply, bytes) else reply[0])
        _, _, unique = OUT_HEADER.unpack_from(head)
        if (request := self._unanswered.pop(unique, None)) is not None:
            result = self._formats.result(request.opcode, head) if is_accepted else UNDELIVERED
            self._log(request, result, ended_ns)
        return is_accepted

    def close(self) -> None:
        super().close()
        for request in self._unanswered.values():
            self._log(request, UNDELIVERED, self._clock.monotonic_ns())
        self._unanswered.clear()

    def _log(self, request: _Request, result: str, ended_ns: int) -> None:
        time = datetime.fromtimestamp(self._clock.wall_ns() / NS_PER_S)
        latency_s = (ended_ns - request.began_ns) / NS_PER_S
        self._add(
            f"{time.isoformat(' ', 'microseconds')} {request.text}: {result} <{latency_s:.6f}>\n"
        )
