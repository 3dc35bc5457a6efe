"""Markdown from the plain text of docstrings and help strings."""

import re
from collections.abc import Iterable, Sequence


def inline(text: str) -> str:
    """One line of Markdown. Spans in backticks stay code; all other text is escaped."""
    parts = " ".join(text.replace("``", "`").split()).split("`")
    return "`".join(part if at % 2 else _escaped(part) for at, part in enumerate(parts))


def _escaped(text: str) -> str:
    text = re.sub(r"([*\\]|(?<!\w)_|_(?!\w))", r"\\\1", text).replace("<", "&lt;")
    return re.sub(r"(?<![\w-])(--[a-z][a-z-]*)", r"`\1`", text)


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """A table whose cells are plain text."""
    lines = [_row(header), "|" + "---|" * len(header), *map(_row, rows)]
    return "\n".join(lines)


def _row(cells: Sequence[str]) -> str:
    return "| " + " | ".join(_cell(cell) for cell in cells) + " |"


def _cell(text: str) -> str:
    """GitHub needs a backslash before a bar in code, and MkDocs would show the backslash."""
    outside_code = re.sub(r"`[^`]*`", lambda code: code[0].replace("|", "`|`"), inline(text))
    return outside_code.replace("|", r"\|")


def code_block(text: str) -> str:
    return f"```text\n{text}\n```"
