"""Lets one thread make its calls as another user."""

import ctypes
import os
from collections.abc import Iterator
from contextlib import contextmanager

MADE_UP = 61_001, 61_002
"""The users of a test that runs as root. Each has a group with the same id."""
_INVALID = -1

_libc = ctypes.CDLL(None)
_set_user = _libc.setfsuid
_set_group = _libc.setfsgid


@contextmanager
def acting_as(user: int | None) -> Iterator[None]:
    """Act as ``user`` in this thread; None: as the user of the process. The ids are per thread, and
    the thread loses root's privileges over files meanwhile (setfsuid(2), capabilities(7))."""
    if user in (None, os.geteuid()):
        yield
        return
    _set_group(user)
    _set_user(user)
    try:
        yield
    finally:
        _set_user(os.geteuid())
        _set_group(os.getegid())


def can_act_as(user: int) -> bool:
    """Whether ``acting_as`` has an effect. The calls report no errors, but return the old id."""
    with acting_as(user):
        return bool(_set_user(_INVALID) == _set_group(_INVALID) == user)
