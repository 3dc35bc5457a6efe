"""HTML for the texts and tables of the page."""

from html import escape

from ....console import on_one_line
from ...pages.document import BAD, GOOD, sign
from ...pages.tables import as_html
from ..model import Verdict
from .summary import Table

SIGNS = {Verdict.PASSED: GOOD, Verdict.UNKNOWN: "?", Verdict.VIOLATED: BAD}


def as_text(text: str) -> str:
    """Escape text for an element or a quoted attribute, and make control characters visible."""
    return escape(on_one_line(text))


def verdict_sign(verdict: Verdict) -> str:
    """The symbol of a verdict."""
    return sign(SIGNS[verdict], verdict.value)


def html_table(content: Table) -> str:
    """The table, which scrolls sideways if the screen is too narrow; empty without rows."""
    if not content.rows:
        return ""
    kinds = [
        "number" if at in content.numeric else as_text(name)
        for at, name in enumerate(content.heading)
    ]
    heading = "".join(
        f'<th scope="col" class="{kind}">{as_text(name)}</th>'
        for kind, name in zip(kinds, content.heading, strict=True)
    )
    rows = ("".join(map(_cell, kinds, row)) for row in content.rows)
    return f'<div class="scrolls">{as_html(heading, rows)}</div>'


def _cell(kind: str, text: str) -> str:
    if kind == "verdict":
        return f'<td class="verdict {text}">{verdict_sign(Verdict(text))} <b>{text}</b></td>'
    return f'<td class="{kind}">{as_text(text)}</td>'


def labelled(label: str, content: str, kind: str) -> str:
    """One row of a diagram: ``label`` in the left margin, and ``content`` over the time axis."""
    return f'<div class="row {kind}"><div class="label">{label}</div>{content}</div>'
