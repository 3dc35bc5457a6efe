"""The names of conflict copies, in every mode."""

from datetime import UTC, datetime

from ...fs.limits import NAME_MAX_BYTES


def conflict_name(
    name: bytes, host: str, date: str, attempt: int, *, reserved: int = 0, is_ref: bool = False
) -> bytes:
    """A name for the local version of a file: ``report (conflict, laptop 2026-12-21).txt``.

    Each ``attempt``, from 1 on, gives a different name. ``reserved``: the length of a suffix that
    must still fit. ``is_ref``: the name must be valid as a Git reference, which has no space and no
    two dots in a row (git-check-ref-format(1)): ``main.conflict-laptop-2026-12-21-143005``.
    """
    stem, dot, suffix = name.rpartition(b".")
    if not stem or len(suffix) > 16:
        stem = name
        dot = b""
        suffix = b""
    again = [str(attempt)] if attempt > 1 else []
    allowed = "-_" if is_ref else "-_."
    clean = "".join(c if c.isascii() and (c.isalnum() or c in allowed) else "_" for c in host)[:64]
    if is_ref:
        note = "-".join([".conflict", clean, date, *again]).encode()
    else:
        note = f" (conflict, {' '.join([clean, date, *again])})".encode()
    space = max(1, NAME_MAX_BYTES - len(note) - len(dot) - len(suffix) - reserved)
    return _shortened(stem, space) + note + dot + suffix


def conflict_date(time_ns: int, *, is_ref: bool) -> str:
    """The ``date`` of a conflict name."""
    # Git may have packed an earlier copy of the same day, which a file of its name would hide.
    form = "%Y-%m-%d-%H%M%S" if is_ref else "%Y-%m-%d"
    return datetime.fromtimestamp(time_ns // 10**9, UTC).strftime(form)


def is_conflict_name(name: bytes) -> bool:
    """Whether a name has one of the forms of ``conflict_name``."""
    return b" (conflict, " in name or b".conflict-" in name


def _shortened(stem: bytes, length: int) -> bytes:
    """At most ``length`` bytes, without splitting a UTF-8 sequence."""
    while 0 < length < len(stem) and stem[length] & 0xC0 == 0x80:
        length -= 1
    return stem[:length]
