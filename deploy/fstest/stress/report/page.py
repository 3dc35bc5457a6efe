"""The result of a stress test as a self-contained HTML page without scripts."""

from collections.abc import Iterable, Iterator
from datetime import UTC, datetime

from ....console import count
from ...pages.document import document, section
from ..model import Check
from ..outcome import Outcome
from . import summary
from .charts import Charts
from .invocation import command_line
from .lanes import timeline
from .markup import as_text, html_table, verdict_sign
from .style import SHEET

TITLE = "TideFS stress test"
OPEN_FAULTS_MAX = 15
"""A longer table of faults is collapsed."""


def page(outcome: Outcome) -> str:
    """The verdict, the checks that did not pass, the charts, and the tables."""
    body = [
        *_front(outcome),
        *(part for check in summary.findings(outcome) for part in _finding(outcome, check)),
        *section("Faults, throughput and latency", _over_time(outcome)),
        *section(
            "Checks", [html_table(summary.check_table(outcome)) or "<p>Nothing was checked.</p>"]
        ),
        *section("Excuses", _excuses(outcome)),
        *section("Workloads", [html_table(summary.workload_table(outcome))]),
        *section("Faults", _faults(outcome)),
    ]
    return document(f"{TITLE}: {outcome.verdict.value}", SHEET, body)


def _paragraphs(sentences: Iterable[str]) -> list[str]:
    return [f"<p>{as_text(sentence)}</p>" for sentence in sentences if sentence]


def _front(outcome: Outcome) -> Iterator[str]:
    verdict = outcome.verdict
    yield f'<header><h1>{TITLE}</h1><p id="verdict" class="{verdict.value}">'
    yield f"{verdict_sign(verdict)} {summary.verdict_sentence(outcome)}</p>"
    yield from _paragraphs([summary.setup_sentence(outcome), summary.as_if_note(outcome)])
    yield from _paragraphs(summary.omission_sentences(outcome))
    started = datetime.fromtimestamp(outcome.started_at, UTC)
    yield f"<p><small>Started {started:%Y-%m-%d %H:%M} UTC. To repeat the test:</small></p>"
    yield f'<pre id="command">{as_text(command_line(outcome))}</pre></header>'


def _finding(outcome: Outcome, check: Check) -> Iterator[str]:
    verdict = check.verdict
    yield f'<section class="finding {verdict.value}"><span class="name">{verdict_sign(verdict)}'
    yield f"<b>{verdict.value}</b> \N{MIDDLE DOT} {as_text(check.subject)}</span>"
    yield f"<h2>{as_text(check.guarantee)}</h2>"
    detail = check.detail.splitlines()
    yield from _paragraphs(detail[:1])
    if output := "\n".join(map(as_text, detail[1:])):
        yield f"<pre>{output}</pre>"
    if check.steps:
        faults = summary.faults_around(outcome, check.steps)
        yield from timeline(check.steps, faults)
        yield html_table(summary.step_table(outcome, check.steps))
        if faults:
            yield "<p>Faults around these steps:</p>"
            yield html_table(summary.fault_table(outcome, faults))
        elif outcome.faults:
            yield "<p>No fault was active around these steps.</p>"
    if events := "\n".join(map(as_text, check.events)):
        yield from _paragraphs([summary.events_heading(check)])
        yield f"<pre>{events}</pre>"
    yield "</section>"


def _excuses(outcome: Outcome) -> Iterator[str]:
    yield html_table(summary.excuse_table(outcome))
    yield from _paragraphs(summary.excuse_sentences(outcome))


def _over_time(outcome: Outcome) -> Iterator[str]:
    yield (
        f"<p><small>Each point covers the operations that returned in one interval of"
        f" {outcome.series.interval_s} s. A gap in a latency line means that none returned. The"
        " latency scale is logarithmic.</small></p>"
    )
    yield from Charts(outcome).parts()


def _faults(outcome: Outcome) -> Iterator[str]:
    yield from _paragraphs(summary.fault_sentences(outcome))
    if faults := outcome.faults:
        yield f"<details{' open' * (len(faults) <= OPEN_FAULTS_MAX)}>"
        yield f"<summary>{count(len(faults), 'fault')}, in order</summary>"
        yield html_table(summary.fault_table(outcome, faults)) + "</details>"
