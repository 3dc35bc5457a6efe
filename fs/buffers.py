"""Reuses large buffers, since new memory is zeroed, and often faulted in.

No caller returns a buffer. Callers get only views, and a buffer is free when its last view is gone,
so data that is still queued or cached is never overwritten.
"""

import ctypes
from collections import deque

from .limits import FRAME_PAYLOAD_MAX_BYTES, KIB

REUSED_MIN_BYTES = 128 * KIB
ROUNDING_BYTES = 4 * KIB
"""Frames with equal payloads have headers of slightly different sizes."""
RECENT_MAX = 6

_recent: deque[bytearray] = deque(maxlen=RECENT_MAX)
"""A thread removes a buffer before it examines it. Appends and pops of a deque are thread-safe."""
_new_bytearray = ctypes.PYFUNCTYPE(ctypes.py_object, ctypes.c_void_p, ctypes.c_ssize_t)(
    ("PyByteArray_FromStringAndSize", ctypes.pythonapi)
)


def uninitialized(length: int) -> bytearray:
    """New memory with any content, of which only the used pages are faulted in. Without a string,
    PyByteArray_FromStringAndSize leaves the bytes alone (Objects/bytearrayobject.c in CPython)."""
    buffer: bytearray = _new_bytearray(None, length)
    return buffer


def unzeroed(length: int) -> memoryview:
    """Writable memory that may contain earlier data. Pass on only the part that was filled."""
    if not REUSED_MIN_BYTES <= length <= FRAME_PAYLOAD_MAX_BYTES + ROUNDING_BYTES:
        return memoryview(bytearray(length))
    size = length + -length % ROUNDING_BYTES
    buffer = _take_free(size) or bytearray(size)
    view = memoryview(buffer)[:length]
    _recent.append(buffer)
    return view


def _take_free(size: int) -> bytearray | None:
    for _ in range(len(_recent)):
        try:
            buffer = _recent.popleft()
        except IndexError:
            break
        if len(buffer) == size and not has_views(buffer):
            return buffer
        _recent.append(buffer)
    return None


def has_views(buffer: bytearray) -> bool:
    """A bytearray cannot be resized while it has a view (``memoryview.release`` in the Python
    library reference). One byte less reallocates nothing (PyByteArray_Resize in CPython)."""
    try:
        buffer.append(buffer.pop())
    except BufferError:
        return True
    return False
