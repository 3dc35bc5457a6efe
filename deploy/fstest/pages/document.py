"""The frame and the elements of a self-contained HTML page. Pure."""

from collections.abc import Iterable
from html import escape

GOOD, BAD = "\N{CHECK MARK}", "\N{MULTIPLICATION X}"
"""Symbols that supplement the colours, for readers with red-green colour blindness."""


def document(title: str, sheet: str, body: Iterable[str]) -> str:
    """The page with the style sheet ``sheet``. The parts of ``body`` are HTML."""
    return "\n".join(
        (
            "<!doctype html>",
            '<html lang="en"><head><meta charset="utf-8">',
            '<meta name="viewport" content="width=device-width, initial-scale=1">',
            f"<title>{escape(title)}</title>",
            f"<style>{sheet}</style></head><body>",
            *body,
            "</body></html>\n",
        )
    )


def sign(symbol: str, meaning: str) -> str:
    """A symbol that supplements a colour. Screen readers speak ``meaning``."""
    return f'<span class="sign" role="img" aria-label="{escape(meaning)}">{symbol}</span>'


def section(title: str, parts: Iterable[str]) -> list[str]:
    """A section with a heading. The arguments are HTML."""
    return [f"<section><h2>{title}</h2>", *parts, "</section>"]
