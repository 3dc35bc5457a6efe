"""The result of a stress test as text."""

import textwrap
from collections.abc import Iterable
from itertools import repeat

from ....console import on_one_line
from ...pages.tables import aligned, folded
from ..model import Check
from ..outcome import Outcome
from . import summary
from .summary import command_line

WIDTH = 100
CELL_WIDTH = 72
INDENT = "  "


def lines(outcome: Outcome) -> list[str]:
    """The tables, then the checks that did not pass. The last line is the verdict."""
    blocks = [
        _wrapped([summary.setup_sentence(outcome)]),
        _aligned(summary.check_table(outcome)),
        _aligned(summary.workload_table(outcome)),
        _wrapped(summary.fault_sentences(outcome) + summary.omission_sentences(outcome)),
        _aligned(summary.excuse_table(outcome)) + _wrapped(summary.excuse_sentences(outcome)),
        *map(_excused_run, summary.excused_outputs(outcome)),
        *(_finding(outcome, check) for check in summary.findings(outcome)),
        [
            *_wrapped([summary.as_if_note(outcome)]),
            f"To repeat the test: {command_line(outcome)}",
            summary.verdict_sentence(outcome),
        ],
    ]
    return [line for block in blocks if block for line in ("", *block)][1:]


def _wrapped(sentences: Iterable[str]) -> list[str]:
    wrapper = textwrap.TextWrapper(
        WIDTH, subsequent_indent=INDENT, break_long_words=False, break_on_hyphens=False
    )
    return [line for sentence in sentences for line in wrapper.wrap(on_one_line(sentence))]


def _aligned(content: summary.Table) -> list[str]:
    if not content.rows:
        return []
    cells = ([*map(on_one_line, row)] for row in (content.heading, *content.rows))
    rows = [line for row in cells for line in folded(row, repeat(CELL_WIDTH), at_hyphens=False)]
    return [line.rstrip() for line in aligned(rows, "  ", right=content.numeric)]


def _excused_run(text: str) -> list[str]:
    sentence, *output = text.splitlines()
    return _wrapped([sentence]) + [INDENT + on_one_line(line) for line in output]


def _finding(outcome: Outcome, check: Check) -> list[str]:
    body = [*map(on_one_line, check.detail.splitlines())]
    body += _aligned(summary.step_table(outcome, check.steps))
    if faults := summary.faults_around(outcome, check.steps):
        body += ["Faults around these steps:", *_aligned(summary.fault_table(outcome, faults))]
    elif check.steps and outcome.faults:
        body.append("No fault was active around these steps.")
    if check.events:
        body += map(on_one_line, [summary.events_heading(check), *check.events])
    title = f"{check.verdict.value.upper()} {check.subject}: {check.guarantee}"
    return [on_one_line(title), *(INDENT + line for line in body)]
