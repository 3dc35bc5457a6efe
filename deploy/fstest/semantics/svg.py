"""A timeline as an SVG element; colours and fonts come from the page (style.py). Pure."""

from collections.abc import Iterator
from html import escape

from .timeline import HEAD, LINE, TOGETHER, Bar, Line, Mark, RoundTrips, Text, Timeline

_FIRST_LINE = 9
_CROSS = 5
_BESIDE = 36
_UNDER = 8
"""The distance of the text about round trips from the lines of the mount and the reply."""
_COLOURED = frozenset({"old", "new"})
"""The observations that are shown in colour."""


def drawn(timeline: Timeline, title: str) -> str:
    """One ``<svg>`` element. ``title`` is for screen readers."""
    return "".join(
        (
            f'<svg viewBox="0 0 {timeline.width} {timeline.height}" width="{timeline.width}"'
            f' height="{timeline.height}" role="img"><title>{escape(title)}</title>',
            *_parts(timeline),
            "</svg>",
        )
    )


def _parts(timeline: Timeline) -> Iterator[str]:
    for top, bottom in timeline.bands:
        for y in (top, bottom):
            yield _segment("race", 0, y, timeline.width, y)
        yield _text(0, top + _FIRST_LINE + 5, "faint", TOGETHER)
    for line in timeline.lines:
        yield from _line(line, timeline.height)
    for absence in timeline.absences:
        yield _segment("away", absence.x, absence.top, absence.x, absence.bottom)
    for moment in timeline.moments:
        yield _text(0, moment.y + _FIRST_LINE, "faint", escape(moment.description))
    for exchange in timeline.round_trips:
        yield from _exchange(exchange)
    for bar in timeline.bars:
        yield from _bar(bar)
    for exchange in timeline.round_trips:
        yield _count(exchange)
    for mark in timeline.marks:
        yield from _mark(mark)


def _text(x: int, y: int, kind: str, inner: str, anchor: str = "start") -> str:
    return f'<text class="{kind}" x="{x}" y="{y}" text-anchor="{anchor}">{inner}</text>'


def _segment(kind: str, x1: int, y1: int, x2: int, y2: int) -> str:
    return f'<line class="{kind}" x1="{x1}" y1="{y1}" x2="{x2}" y2="{y2}"/>'


def _line(line: Line, height: int) -> Iterator[str]:
    yield _text(line.x, HEAD - 14, "who", escape(line.name), "middle")
    yield _segment("life", line.x, HEAD - 6, line.x, height)


def _bar(bar: Bar) -> Iterator[str]:
    kind = "step measured" if bar.measured else "step"
    yield (
        f'<rect class="{kind}" x="{bar.x - 3}" y="{bar.top}" width="6"'
        f' height="{bar.bottom - bar.top}" rx="3"/>'
    )
    anchor = "end" if bar.label_left else "start"
    for number, text in enumerate(bar.texts):
        y = bar.top + _FIRST_LINE + number * LINE
        yield _text(bar.label_x, y, "faint" if text.faint else "label", _inner(text), anchor)


def _inner(text: Text) -> str:
    words = " ".join(
        _value(word) if word in _COLOURED else escape(word) for word in text.description.split(" ")
    )
    return words + (_value(text.value) if text.value else "")


def _value(value: str) -> str:
    kind = f"value {value}" if value in _COLOURED else "value"
    return f'<tspan class="{kind}">{escape(value)}</tspan>'


def _exchange(exchange: RoundTrips) -> Iterator[str]:
    """Draw a request line to the servers, and a reply line back."""
    x, to_x, top, bottom = exchange.x, exchange.to_x, exchange.top + 3, exchange.bottom - 3
    yield _segment("trip", x, top, to_x, top)
    yield _segment("trip back", to_x, bottom, x, bottom)
    yield (
        f'<rect class="asked" x="{to_x - 3}" y="{top}" width="6" height="{bottom - top}" rx="3"/>'
    )


def _count(exchange: RoundTrips) -> str:
    """Draw the round trip count. It is drawn after all lines, because the lines of a race may cross
    it."""
    x = exchange.x + (_BESIDE if exchange.x < exchange.to_x else -_BESIDE)
    return _text(x, exchange.bottom - 3 - _UNDER, "count", exchange.description, "middle")


def _mark(mark: Mark) -> Iterator[str]:
    x, y = mark.x, mark.y
    yield _segment("death", x - _CROSS, y - _CROSS, x + _CROSS, y + _CROSS)
    yield _segment("death", x - _CROSS, y + _CROSS, x + _CROSS, y - _CROSS)
    yield _text(x + 2 * _CROSS, y + 4, "label", escape(mark.description))
