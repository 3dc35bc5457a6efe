"""Renders the report as a self-contained HTML page. Pure."""

from collections.abc import Iterable, Iterator, Sequence
from html import escape
from itertools import groupby
from typing import NamedTuple

from ..pages.document import BAD, GOOD, document, section, sign
from ..pages.tables import as_html
from .formatting import (
    ALLOWED,
    FORBIDDEN,
    UNKNOWN,
    expected,
    number_of,
    observed,
    staleness,
    time_of,
    verdict,
)
from .guarantees import MEANING
from .model import Litmus, Result
from .style import SHEET
from .svg import drawn
from .timeline import lay_out, width_of

SIGNS = {ALLOWED: GOOD, FORBIDDEN: BAD}
_DOT = " \N{MIDDLE DOT} "

_NEEDS_SERVERS = "waits for its servers"

_GLOSSARY = {
    "mount": "one client of the file system. Mounts A and B stand for two machines, even if both"
    " run on this one.",
    "mode": "the consistency mode: the rules for what a mount may cache, and when it sends its"
    " changes to the servers.",
    "round trip": "a request to the servers and its reply. A step without one is served from the"
    " mount's cache.",
    "offline": "disconnected from the servers. In all modes but coda, such a mount blocks until it"
    " reconnects.",
    "stale": "how long after a change another mount still showed the old state.",
    "outcome": "the result of one run. Each mode allows certain outcomes; any other violates its"
    " guarantees.",
    "race": "concurrent steps of several mounts, drawn between dotted lines. Races are repeated,"
    " because the outcome depends on timing.",
}


class Heading(NamedTuple):
    """The cluster, the time and the number of rounds, as text."""

    source: str
    when: str
    rounds: int


def page(heading: Heading, results: Sequence[Result]) -> str:
    """Render the page. ``results`` must be grouped by test, in test order."""
    tests = [list(group) for _, group in groupby(results, key=lambda one: one.test.name)]
    modes = list(dict.fromkeys(result.mode for result in results))
    return document(
        "TideFS consistency report",
        SHEET,
        (
            *_front(heading, results, modes),
            _overview(tests, modes),
            *section("How to read the diagrams", _legend()),
            *(part for one in tests for part in _section(one)),
        ),
    )


def _front(heading: Heading, results: Sequence[Result], modes: Iterable[str]) -> Iterator[str]:
    wrong = sum(bool(result.forbidden) for result in results)
    done = sum(not result.skipped for result in results)
    rounds = f"{heading.rounds} round{'' if heading.rounds == 1 else 's'}"
    yield "<header><h1>TideFS consistency report</h1>"
    yield (
        "<p>Several computers use the same files. When does one of them see what another has"
        " changed? It depends on the mode of its mount. Each row is a small experiment, done on a"
        " real cluster.</p>"
    )
    kind, text = ALLOWED, f"{done} experiments, and every outcome is one that the mode allows."
    if wrong:
        kind, text = FORBIDDEN, f"In {wrong} of {done} experiments a guarantee was violated."
    yield f'<p class="{kind}">{_sign(kind)} {text}</p>'
    yield f"<p><small>{escape(heading.source)}, {escape(heading.when)}, {rounds}</small></p><dl>"
    for mode in modes:
        yield f"<dt><code>{mode}</code></dt><dd>{escape(MEANING[mode])}</dd>"
    yield "</dl></header>"


def _sign(kind: str) -> str:
    return sign(SIGNS.get(kind, ""), kind)


def _overview(tests: Sequence[Sequence[Result]], modes: Sequence[str]) -> str:
    heads = "".join(f'<th scope="col"><code>{mode}</code></th>' for mode in modes)
    rows = []
    for results in tests:
        test = results[0].test
        link = f'<a href="#{test.name}">{test.name}</a>'
        found = {result.mode: result for result in results}
        cells = "".join(_cell(found.get(mode)) for mode in modes)
        rows.append(f'<th scope="row">{link}<small>{escape(test.question)}</small></th>{cells}')
    return as_html(f'<th scope="col">Experiment</th>{heads}', rows)


def _cell(result: Result | None) -> str:
    if result is None:
        return f"<td><small>{_NEEDS_SERVERS}</small></td>"
    if result.skipped:
        return f"<td><small>{escape(result.skipped)}</small></td>"
    kind = verdict(result)
    numbers = [
        f"{name} {text}"
        for name, text in (
            ("stale", staleness(result)),
            ("round trips", number_of(result.trips)),
        )
        if text != UNKNOWN
    ]
    return (
        f'<td class="{kind}">{_sign(kind)} {escape(_times(observed(result)))}'
        f"<br><small>{escape(_DOT.join(numbers))}</small></td>"
    )


def _times(text: str) -> str:
    """``new x3`` with a multiplication sign."""
    return " ".join(
        f"\N{MULTIPLICATION SIGN}{part[1:]}" if part[:1] == "x" and part[1:2].isdigit() else part
        for part in text.split(" ")
    )


def _legend() -> Iterator[str]:
    yield (
        "<p>Time goes down. Each mount has a line, and a step is a bar on it, from the call to its"
        " return; two bars stand side by side when they happened at the same time. Distances are"
        " not to scale: the times stand beside them. A line to the servers and back is a request"
        " and its reply, with the number of round trips; no line means that no server was"
        " contacted. In a race they are counted for all steps of a mount together. A hollow bar is"
        " a mount that polls until it sees the change. A dotted line is a mount that is offline,"
        " or has a slow link.</p><dl>"
    )
    for word, meaning in _GLOSSARY.items():
        yield f"<dt>{word}</dt><dd>{meaning}</dd>"
    yield "</dl>"


def _section(results: Sequence[Result]) -> Iterator[str]:
    test = results[0].test
    yield f'<section id="{test.name}"><span class="name">{test.name}</span>'
    yield f"<h2>{escape(test.question)}</h2>"
    if test.setup_description:
        yield f"<p>{escape(test.setup_description)}</p>"
    yield f'<p class="source">{escape(test.source)}</p>'
    yield f'<div class="modes" style="--least: {width_of(test.mounts)}px">'
    for result in results:
        yield from _figure(test, result)
    yield "</div></section>"


def _figure(test: Litmus, result: Result) -> Iterator[str]:
    yield f"<figure><h3><code>{result.mode}</code></h3>"
    run = result.representative
    if run is None:
        yield f"<figcaption><p><small>{escape(result.skipped)}</small></p></figcaption></figure>"
        return
    kind, outcome = verdict(result), test.description(run.outcome)
    yield drawn(lay_out(run, test.mounts), f"{test.question} In mode {result.mode}: {outcome}.")
    yield f'<figcaption><p class="{kind}">{_sign(kind)} <b>{kind}:</b> {escape(outcome)}</p>'
    yield f"<p>Seen: {escape(_times(observed(result)))}. Allowed: {escape(expected(result))}.</p>"
    if result.stalest is not None:
        yield f"<p>The old state was shown for {staleness(result)}.</p>"
    yield f"<p>All steps together: {time_of(result.took_us)}.</p>"
    judge = "" if result.judge == result.mode else f"As guaranteed by {result.judge}: "
    yield f"<p><small>{judge}\N{LEFT DOUBLE QUOTATION MARK}{escape(result.guarantee.because)}"
    yield "\N{RIGHT DOUBLE QUOTATION MARK}</small></p></figcaption></figure>"
