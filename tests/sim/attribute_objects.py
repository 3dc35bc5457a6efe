"""The sequential specification of a file's mode and modification time. Pure.

Both form one object: a single call may set both, and stat(2) returns both at once.
"""

from typing import NamedTuple, TypeAlias

OK = "ok"


class Shown(NamedTuple):
    """The attributes as stat(2) returns them. ``None``: not set yet."""

    mode: int | None = None
    mtime_s: int | None = None


class SetAttributes(NamedTuple):
    """chmod(2), utimensat(2), or both in one request; None: left as it is."""

    file: str
    mode: int | None
    mtime_s: int | None


class Show(NamedTuple):
    """stat(2) or fstat(2)."""

    file: str


ON_ATTRIBUTES = (SetAttributes, Show)
State: TypeAlias = Shown | tuple[()]


def do(state: State, what: SetAttributes | Show) -> tuple[State, object]:
    """Return the next state and the result."""
    shown = Shown(*state)
    if isinstance(what, Show):
        return shown, shown
    mode = shown.mode if what.mode is None else what.mode
    mtime_s = shown.mtime_s if what.mtime_s is None else what.mtime_s
    return Shown(mode, mtime_s), OK
