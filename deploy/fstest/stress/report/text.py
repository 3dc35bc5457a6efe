"""The result of a stress test as text."""

from collections.abc import Iterable, Sequence

from .....fs.escapes import on_one_line
from ..model import Check
from ..outcome import StressOutcome
from . import summary
from .layout import INDENT, command_lines, tabulated, wrapped


def lines(outcome: StressOutcome) -> list[str]:
    """The tables, then the checks that did not pass. The last line is the verdict."""
    blocks = [
        wrapped([summary.setup_sentence(outcome), *summary.untried_sentences(outcome)]),
        tabulated(summary.check_table(outcome)),
        tabulated(summary.workload_table(outcome)),
        wrapped([summary.fault_sentence(outcome)]),
        tabulated(summary.excuse_table(outcome)) + wrapped(summary.excuse_sentences(outcome)),
        *map(_excused_run, summary.excused_outputs(outcome)),
        *(_finding(outcome, check) for check in summary.findings(outcome)),
        _ending(outcome),
    ]
    return _joined(blocks)


def brief(outcome: StressOutcome) -> list[str]:
    """What ran and what did not, in a few lines. The checks that did not pass are as in
    ``lines``, and so is the verdict."""
    overview = [
        summary.setup_sentence(outcome),
        _listed("Workloads", outcome.plan.workloads),
        _listed("Faults", summary.fault_counts(outcome)) or "Faults: none.",
        _listed("Faults that did not come up in the time", summary.missed_faults(outcome)),
        _listed("Omitted", [*outcome.omitted]),
        _listed("Excused", [f"{use.count:,} {use.excuse.name}" for use in outcome.excuses]),
        "For each check, excuse and omission, add --verbose, --json or --report FILE.",
    ]
    findings = (_finding(outcome, check) for check in summary.findings(outcome))
    return _joined([wrapped(overview), *findings, _ending(outcome)])


def _listed(title: str, names: Sequence[str]) -> str:
    """A sentence of at most two lines; empty without names."""
    for shown in range(len(names), 0, -1):
        more = f", and {len(names) - shown} more" if shown < len(names) else ""
        sentence = f"{title}: {', '.join(names[:shown])}{more}."
        if len(wrapped([sentence])) <= 2 or shown == 1:
            return sentence
    return ""


def _ending(outcome: StressOutcome) -> list[str]:
    return [
        *wrapped([summary.as_if_note(outcome)]),
        *command_lines("To repeat the test:", summary.command_words(outcome)),
        *wrapped([summary.blind_spot_note(outcome)]),
        summary.verdict_sentence(outcome),
    ]


def _joined(blocks: Iterable[list[str]]) -> list[str]:
    return [line for block in blocks if block for line in ("", *block)][1:]


def _excused_run(text: str) -> list[str]:
    sentence, *output = text.splitlines()
    return wrapped([sentence]) + [INDENT + on_one_line(line) for line in output]


def _finding(outcome: StressOutcome, check: Check) -> list[str]:
    """Later lines of the detail are output or a script, and are not wrapped."""
    sentences, *verbatim = check.detail.splitlines() or [""]
    body = wrapped([sentences], INDENT) + [INDENT + on_one_line(line) for line in verbatim]
    body += tabulated(summary.step_table(outcome, check.steps), INDENT)
    if faults := summary.faults_around(outcome, check.steps):
        body.append(f"{INDENT}Faults around these steps:")
        body += tabulated(summary.fault_table(outcome, faults), INDENT)
    elif check.steps and outcome.faults:
        body.append(f"{INDENT}No fault was active around these steps.")
    if check.events:
        body += wrapped([summary.events_heading(check)], INDENT)
        body += [INDENT + on_one_line(line) for line in check.events]
    title = f"{check.verdict.value.upper()} {check.subject}: {check.guarantee}"
    return [*wrapped([title]), *body]
