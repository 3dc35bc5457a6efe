"""What a file may contain after a fault has lost some of its changes. Does no I/O.

Overwrites are lost individually, as on a local disk (docs/spec/guarantees.md, "Write-back"), so
each byte can come from a different version. A version has no bytes beyond its end, not even zeros,
because the new size of a file never survives without the new data ("File data").
"""

from collections.abc import Sequence

SHOWN_BYTES = 8
_IS_NONZERO = bytes([0] + [1] * 255)


def contradiction(
    versions: Sequence[bytes], found: bytes, offset: int, length: int, base: int = 0
) -> str:
    """Why a read of ``length`` bytes at ``offset`` cannot return ``found``; empty if it can.

    ``base``: the position in the file at which the versions begin, for the message.
    """
    parts = [version[offset : offset + length] for version in versions]
    if found in parts:
        return ""
    least = min(map(len, parts))
    most = max(map(len, parts))
    if not least <= len(found) <= most:
        expected = f"{least}" if least == most else f"{least} to {most}"
        return f"{len(found)} bytes instead of {expected}"
    at = first_foreign_byte(parts, found)
    if at is None:
        return ""
    shown = slice(at, min(at + SHOWN_BYTES, len(found)))
    expected = parts[-1].ljust(len(found), b"\0")[shown].hex()
    older = " or an unsynced earlier value" if len(parts) > 1 else ""
    return f"{found[shown].hex()} at offset {base + offset + at} instead of {expected}{older}"


def first_foreign_byte(versions: Sequence[bytes], found: bytes) -> int | None:
    """The first position at which ``found`` differs from all versions."""
    size = len(found)
    number = int.from_bytes(found, "little")
    foreign = int.from_bytes(b"\1" * size, "little")
    for version in versions:
        difference = (number ^ int.from_bytes(version[:size], "little")).to_bytes(size, "little")
        differs = difference[: len(version)].translate(_IS_NONZERO).ljust(size, b"\1")
        foreign &= int.from_bytes(differs, "little")
    return foreign.to_bytes(size, "little").index(1) if foreign else None


def overwritten(contents: bytes, offset: int, data: bytes) -> bytes:
    """The contents after a write."""
    return contents[:offset].ljust(offset, b"\0") + data + contents[offset + len(data) :]


def resized(contents: bytes, size: int) -> bytes:
    """The contents after a truncation."""
    return contents[:size].ljust(size, b"\0")
