"""Fits sentences, tables and commands into the lines of a terminal."""

import textwrap
from collections.abc import Iterable

from .....fs.escapes import on_one_line
from ...pages.tables import aligned, folded
from .summary import Table

WIDTH = 80
INDENT = GAP = "  "
CELL_WIDTH_MIN = 12


def wrapped(sentences: Iterable[str], indent: str = "", width: int = WIDTH) -> list[str]:
    """Each sentence on its own lines. A long word, such as a path, stays whole."""
    wrapper = textwrap.TextWrapper(
        width, indent, indent + INDENT, break_long_words=False, break_on_hyphens=False
    )
    return [line for sentence in sentences for line in wrapper.wrap(on_one_line(sentence))]


def indented_text(text: str) -> list[str]:
    """Sentences on the first line, and then lines of output, which are not wrapped."""
    sentences, *output = text.splitlines() or [""]
    return wrapped([sentences], INDENT) + [2 * INDENT + on_one_line(line) for line in output]


def tabulated(content: Table, indent: str = "") -> list[str]:
    """A table. The widest columns of text are folded until it fits."""
    if not content.rows:
        return []
    cells = [[*map(on_one_line, row)] for row in (content.heading, *content.rows)]
    widths = [max(1, *map(len, column)) for column in zip(*cells, strict=True)]
    foldable = [at for at in range(len(widths)) if at not in content.numeric]
    for _ in range(len(indent) + sum(widths) + len(GAP) * (len(widths) - 1) - WIDTH):
        widest = max(foldable, key=widths.__getitem__)
        widths[widest] -= widths[widest] > CELL_WIDTH_MIN
    rows = [line for row in cells for line in folded(row, widths, at_hyphens=False)]
    return [(indent + line).rstrip() for line in aligned(rows, GAP, right=content.numeric)]


def command_lines(title: str, words: list[str]) -> list[str]:
    """A command of quoted words, with a shell's continuation lines between its options. An option
    that fits on no line gets none of its own."""
    options: list[str] = []
    for word in words:
        options += [word] if word.startswith("--") or not options else [f"{options.pop()} {word}"]
    lines = [title]
    for option in options:
        if len(f"{lines[-1]} {option} \\") > WIDTH >= len(f"{INDENT}{option} \\"):
            lines[-1] += " \\"
            lines.append(INDENT + option)
        else:
            lines[-1] += f" {option}"
    return lines
