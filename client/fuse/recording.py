"""Passes to the flight recorder what the kernel asks and is told about the contents of files.

A call of an application without such a request was served from the kernel's cache.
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
_SHOWN = {"offset", "size", "flags"}


def record_request(header: Header, arguments: Arguments) -> None:
    """Record a request, if it concerns the contents or the size of a file."""
    if kinds := _RECORDED.get(header[OPCODE]):
        fields = zip(ARGUMENTS.get(header[OPCODE], ()), arguments, strict=False)
        shown = {name: value for name, value in fields if name in _SHOWN}
        recorder.record(header[NODEID], kinds[0], **shown)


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
    if kinds := _RECORDED.get(header[OPCODE]):
        recorder.record(header[NODEID], kinds[1], **details)


def record_notification(notification: bytes, *, is_known: bool) -> None:
    """Record a notification that has taken effect. ``is_known``: the kernel had its subject."""
    details: dict[str, Detail]
    code = s.OUT_HEADER.unpack_from(notification)[1]
    if code == Notification.PRUNE:  # the kernel does not report its effect
        return
    if code == Notification.STORE:
        *_, node, offset, length = s.STORE.unpack_from(notification)
        kind, details = "kernel size raised", {"size": offset + length}
    elif code == Notification.INVAL_ENTRY:
        *_, node, _, _ = s.INVAL_ENTRY.unpack_from(notification)
        name = name_as_text(notification[s.INVAL_ENTRY.size : -1])
        kind, details = "kernel name invalidated", {"name": name}
    else:
        *_, node, offset, length = s.INVAL_INODE.unpack_from(notification)
        kind = "kernel attributes invalidated" if offset < 0 else "kernel pages invalidated"
        details = {"offset": offset, "length": length} if length else {}
    recorder.record(node & INODE_MASK, kind, **details, known=is_known)
