"""The content of the test files: blocks that repeat a word, records, numbers. Does no I/O."""

import re
from itertools import groupby

from . import steps
from .steps import RECORD_BYTES

NOTHING = "nothing"
TORN = "torn"
APPENDED = "+"
"""Precedes the word in a block that was appended."""
WORDS_MAX = 2
"""How many different words may alternate in one block, each of them complete."""


def block(word: str, block_bytes: int) -> bytes:
    """``block_bytes`` bytes that repeat the word."""
    line = f"{word}\n".encode()
    return (line * (block_bytes // len(line) + 1))[:block_bytes]


def described(data: bytes, block_bytes: int) -> str:
    """The word that all blocks repeat; ``new x3 old x5`` when they differ, ``new/old`` within one
    block.

    ``zeros``; ``torn`` for an incomplete word or block. An appended word continues the one before
    it: ``abc``.
    """
    pieces = [data[at : at + block_bytes] for at in range(0, len(data), block_bytes)]
    words: list[str] = []
    for word in (_word(piece, block_bytes) for piece in pieces):
        if word.startswith(APPENDED):
            words[-1:] = ["".join(words[-1:]).lower() + word.removeprefix(APPENDED)]
        else:
            words.append(word)
    return summarised(words)


def summarised(words: list[str]) -> str:
    """The description of blocks with these words."""
    runs = [(word, len(list(run))) for word, run in groupby(words)]
    if len(runs) < 2:
        return runs[0][0] if runs else NOTHING
    return " ".join(word if count == 1 else f"{word} x{count}" for word, count in runs)


def words_of(description: str) -> set[str]:
    """The different words in a result of ``described``."""
    parts = [part for part in description.split() if not part.startswith("x")]
    return {word for part in parts for word in part.split("/")}


def _word(piece: bytes, block_bytes: int) -> str:
    if not any(piece):
        return "zeros"
    if len(piece) < block_bytes:
        return TORN
    lines = piece.decode(errors="replace").split("\n")
    words = list(dict.fromkeys(lines[:-1] or lines))
    are_words = all(word.removeprefix(APPENDED).isalnum() for word in words)
    whole = are_words and any(word.startswith(lines[-1]) for word in words)
    return "/".join(words) if whole and len(words) <= WORDS_MAX else TORN


def original_of(name: str) -> str:
    """The file of which ``name`` is a conflict copy; empty if it is none. The note stands before
    the suffix (``conflict_name`` in client/coda/planner/placement.py)."""
    original, notes = re.subn(r" \(conflict, [^)]*\)", "", name)
    return original if notes else ""


def listed(names: list[str]) -> str:
    """The names in a directory. A conflict copy of ``x`` is ``x.conflict``, because its real name
    has a host and a date. Names with a leading dot are the temporary files of other steps."""
    shown = (f"{original}.conflict" if (original := original_of(name)) else name for name in names)
    return " ".join(sorted(name for name in shown if not name.startswith("."))) or NOTHING


def record(who: str, number: int) -> bytes:
    """Build a record in which missing or interleaved parts are detectable."""
    line = f"{who} {number} "
    return (line + "." * (RECORD_BYTES - len(line) - 1) + "\n").encode()


def counted(data: bytes) -> str:
    """Return ``N records``, counting distinct records, or ``torn`` if one is incomplete."""
    pieces = [data[at : at + RECORD_BYTES] for at in range(0, len(data), RECORD_BYTES)]
    for piece in pieces:
        who, number, *_ = [*piece.decode(errors="replace").split(" "), "", ""]
        if not number.isdigit() or piece != record(who, int(number)):
            return TORN
    return steps.counted(len(set(pieces)), "record")
