"""A self-contained HTML page, and its look: light and dark, for screens and paper. Does no I/O."""

from collections.abc import Iterable
from html import escape

_LIGHT = {
    "paper": "#fdfdfb",
    "ink": "#22262b",
    "faint": "#6b7280",
    "rule": "#d9dce1",
    "good": "#1f6f43",
    "bad": "#b3261e",
    "old": "#a85b00",
    "new": "#1c5fa8",
}
_DARK = {
    "paper": "#16191d",
    "ink": "#e4e6e9",
    "faint": "#9aa2ad",
    "rule": "#363c44",
    "good": "#6fce97",
    "bad": "#ff8a80",
    "old": "#f0ad5c",
    "new": "#7db7f5",
}
assert _LIGHT.keys() == _DARK.keys()

_RULES = """
* { box-sizing: border-box }
body { margin: 0 auto; max-width: 104rem; padding: 2.5rem 1.5rem; background: var(--paper);
  color: var(--ink); font: 16px/1.5 system-ui, "Segoe UI", "DejaVu Sans", sans-serif }
h1 { font-size: 1.9rem; font-weight: 600; line-height: 1.2; margin: 0 0 .5rem }
h2 { font-size: 1.25rem; font-weight: 600; line-height: 1.3; margin: 0 }
p { margin: .4rem 0; max-width: 44rem }
a { color: inherit }
code { font: .92em ui-monospace, "DejaVu Sans Mono", monospace }
dl { margin: .8rem 0; max-width: 44rem }
dt { font-weight: 600 }
dd { margin: 0 0 .35rem 0 }
table { border-collapse: collapse; margin: 1.5rem 0; max-width: 70rem; width: 100%;
  font-size: .93rem; font-variant-numeric: tabular-nums; line-height: 1.35 }
th, td { text-align: left; vertical-align: top; padding: .4rem .9rem .4rem 0;
  border-bottom: 1px solid var(--rule) }
thead th { border-bottom: 1.5px solid var(--ink) }
tbody th { font-weight: 500 }
small, .source, .name { color: var(--faint); font-size: .85rem }
section { border-top: 1px solid var(--rule); margin-top: 2.2rem; padding-top: 1.4rem }
figure { margin: 0; break-inside: avoid }
figure h3 { font-size: 1rem; margin: 0 0 .3rem }
figcaption { font-size: .93rem }
figcaption p { margin: .25rem 0 }
@media print {
  body { padding: 0; max-width: none; font-size: 11pt }
  section { break-inside: avoid }
}
"""


def _colours(named: dict[str, str]) -> str:
    return " ".join(f"--{name}: {colour};" for name, colour in named.items())


def sheet(rules: str) -> str:
    """The style sheet with the rules of one report. Printed pages always use the light colours."""
    return (
        f":root {{ color-scheme: light dark; {_colours(_LIGHT)} }}\n"
        f"@media screen and (prefers-color-scheme: dark) {{ :root {{ {_colours(_DARK)} }} }}"
        f"{_RULES}{rules}"
    )


GOOD = "\N{CHECK MARK}"
BAD = "\N{MULTIPLICATION X}"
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
