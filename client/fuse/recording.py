"""Passes to the flight recorder what the kernel asks and is told about the contents of files.

The flight recorder keeps the recent events of each inode in memory, for the diagnosis of a wrong
read. If a system call has left no request there, the kernel has served it from its own cache.
"""

from typing import Any

from ...fs.errors import TideError
from ...fs.flight_recorder import Detail, name_as_text, recorder
from ..vfs.interface import Known
from .logged_device import ARGUMENTS
from .nodeids import INODE_MASK
from .protocol import structures as s
from .protocol.opcodes import Notification, Opcode
from .protocol.requests import NODEID, OPCODE, Arguments, Header

_RECORDED = {
    int(opcode): (f"kernel sends {opcode.name}", f"reply to {opcode.name}")
    for opcode in (
        Opcode.GETATTR,
        Opcode.SETATTR,
        Opcode.OPEN,
        Opcode.READ,
        Opcode.WRITE,
        Opcode.FALLOCATE,
        Opcode.FSYNC,
        Opcode.FLUSH,
    )
}
"""By opcode, the labels of the events for a request and for its reply."""
_SHOWN = {"offset", "size", "flags"}


def record_request(header: Header, arguments: Arguments) -> None:
    """Record a request, if it concerns the contents or the size of a file."""
    if header[OPCODE] in _RECORDED:
        label, _ = _RECORDED[header[OPCODE]]
        fields = zip(ARGUMENTS.get(header[OPCODE], ()), arguments, strict=False)
        shown = {name: value for name, value in fields if name in _SHOWN}
        recorder.record(header[NODEID], label, **shown)


def record_reply(header: Header, answer: Any) -> None:
    """Record the result or the error of such a request, and the attributes of a lookup."""
    details: dict[str, Detail] = {}
    if isinstance(answer, Known):
        details = {"size": answer.attributes.size, "ttl_ms": answer.attributes_ttl_ms}
        if header[OPCODE] == Opcode.LOOKUP:
            recorder.record(answer.attributes.inode, "reply to LOOKUP", **details)
    elif isinstance(answer, Exception):
        details = {"error": answer.code.name if isinstance(answer, TideError) else "INTERNAL"}
    elif isinstance(answer, bytes | bytearray | memoryview):
        details = {"bytes": len(answer)}
    if header[OPCODE] in _RECORDED:
        _, label = _RECORDED[header[OPCODE]]
        recorder.record(header[NODEID], label, **details)


def record_notification(notification: bytes, *, is_known: bool) -> None:
    """Record a notification that the kernel has processed. ``is_known``: false if the kernel
    answered ENOENT, because it had not cached the inode or the name."""
    details: dict[str, Detail]
    code = s.OUT_HEADER.unpack_from(notification)[1]  # in the field of a reply's error
    if code == Notification.PRUNE:  # the kernel does not report its effect
        return
    if code == Notification.STORE:
        # Besides filling pages, it raises the size (fs/fuse/dev.c, ``fuse_notify_store``).
        *_, node, offset, length = s.STORE.unpack_from(notification)
        label = "kernel size raised"
        details = {"size": offset + length}
    elif code == Notification.INVAL_ENTRY:
        *_, node, _, _ = s.INVAL_ENTRY.unpack_from(notification)
        name = name_as_text(notification[s.INVAL_ENTRY.size : -1])
        label = "kernel name invalidated"
        details = {"name": name}
    else:
        *_, node, offset, length = s.INVAL_INODE.unpack_from(notification)
        label = "kernel attributes invalidated" if offset < 0 else "kernel pages invalidated"
        details = {"offset": offset, "length": length} if length else {}
    # Unlike those in requests, this node still has its upper bits (`nodeids.py`).
    recorder.record(node & INODE_MASK, label, **details, known=is_known)
