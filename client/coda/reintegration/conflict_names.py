"""The names of conflict copies. Pure."""

from ....fs.limits import NAME_MAX_BYTES


def telling_name(name: bytes, host: str, date: str, attempt: int) -> bytes:
    """A name for this machine's version of a file: ``report (conflict, laptop 2026-12-21).txt``.
    ``attempt``, from 1 on, makes it another one."""
    stem, dot, suffix = name.rpartition(b".")
    if not stem or len(suffix) > 16:
        stem, dot, suffix = name, b"", b""
    again = f" {attempt}" if attempt > 1 else ""
    clean = "".join(c if c.isascii() and (c.isalnum() or c in "-_.") else "_" for c in host)[:64]
    note = f" (conflict, {clean} {date}{again})".encode()
    room = NAME_MAX_BYTES - len(note) - len(dot) - len(suffix)
    return stem[:room].decode(errors="ignore").encode() + note + dot + suffix
