"""The result of a test of crash states, as text and as JSON."""

from typing import Any

from ....console import count, on_one_line
from ...testbed.process_group import with_output
from ..model import Plan, Verdict
from ..report.layout import INDENT, command_lines, indented_text, tabulated, wrapped
from ..report.summary import Table, duration_option, shell_words
from .model.calls import FILES, OUTPUT
from .model.explanation import TORN, Explanation
from .outcome import ONLY_SYNCED, CrashOutcome, FailedState, Judgement
from .user_commands import OUTPUT_VARIABLE

LAST_CALLS_SHOWN = 8
LOST_CALLS_SHOWN = 6
_NO_OUTPUT = (
    f"the check reads ${OUTPUT_VARIABLE}, but the program has printed nothing to standard"
    " output, so no acknowledgement was tested. To include standard error, add 2>&1 to --run."
)
_NO_GLOBAL_SYNC = "sync(2) and syncfs(2) do not reach a mount, so they are not among the calls."


def lines(outcome: CrashOutcome) -> list[str]:
    """The table of both verdicts, then the failures. The last line is the verdict of the test."""
    plan, (first, second) = outcome.plan, outcome.judgements
    recorded = f"Recorded {count(outcome.calls, 'call')} of `{plan.commands[0]}`."
    rows = [[_title(one), one.verdict.value, _coverage(one)] for one in outcome.judgements]
    if first.failure is not None and first.failure == second.failure:
        failures = [_failure(f"{_title(first)}, and {_title(second)}", first.failure)]
    else:
        failures = [_failure(_title(one), one.failure) for one in (first, second) if one.failure]
    blocks = [
        wrapped([recorded] if outcome.calls else []),
        tabulated(Table(["after a crash", "verdict", "states checked"], rows)),
        *failures,
        ["UNKNOWN", *indented_text(outcome.obstacle)] if outcome.obstacle else [],
        [
            *wrapped([_NO_GLOBAL_SYNC] if _loses_calls(outcome) else []),
            *wrapped([f"Warning: {warning}" for warning in _warnings(outcome)]),
            *wrapped([_sampling_note(outcome)]),
            *command_lines("To repeat the test:", _command(plan)),
            _verdict_sentence(outcome),
        ],
    ]
    return [line for block in blocks if block for line in ("", *block)][1:]


def _warnings(outcome: CrashOutcome) -> list[str]:
    return [_NO_OUTPUT] if outcome.misses_output else []


def _title(judgement: Judgement) -> str:
    if judgement.rules == ONLY_SYNCED:
        return "where only synced changes are certain"
    return f"on TideFS in mode {judgement.rules}"


def _coverage(judgement: Judgement) -> str:
    if not judgement.states:
        return "none"
    sampled = "" if judgement.is_complete else " sampled"
    return f"{judgement.checked:,} of {judgement.states:,}{sampled}"


def _failure(title: str, failure: FailedState) -> list[str]:
    explanation = failure.explanation
    body = [
        *wrapped([_crash_sentence(explanation)], INDENT),
        *tabulated(_call_table(explanation), INDENT),
        *indented_text(with_output(f"The check failed ({failure.ending}).", failure.output)),
        *wrapped([f"Usual remedy: {explanation.remedy}"], INDENT),
        f"{INDENT}The state:  {on_one_line(failure.directory)}/{FILES}",
        f"{INDENT}The output: {on_one_line(failure.directory)}/{OUTPUT}",
    ]
    return [f"VIOLATED {title}", *body]


def _crash_sentence(explanation: Explanation) -> str:
    if not explanation.calls:
        return "The crash comes before the first call."
    last, lost = explanation.calls[-1], explanation.lost
    when = "during" if explanation.is_during else "after"
    crash = f"The crash comes {when} call {last.number} ({last.text})"
    if not lost:
        return f"{crash}, and loses nothing."
    if len(lost) > 1:
        return f"{crash}, and loses {len(lost):,} calls."
    part = "a part of " * (lost[0].fate == TORN)
    what = "that call" if lost[0] == last else f"call {lost[0].number} ({lost[0].text})"
    return f"{crash}, and loses {part}{what}."


def _call_table(explanation: Explanation) -> Table:
    rows, previous = [], 0
    for call in sorted(
        {*explanation.lost[:LOST_CALLS_SHOWN], *explanation.calls[-LAST_CALLS_SHOWN:]}
    ):
        if call.number > previous + 1:
            rows.append(["", "...", ""])
        rows.append([str(call.number), call.text, call.fate])
        previous = call.number
    return Table(["#", "call", ""], rows, (0,))


def _loses_calls(outcome: CrashOutcome) -> bool:
    return any(one.failure and one.failure.explanation.lost for one in outcome.judgements)


def _sampling_note(outcome: CrashOutcome) -> str:
    if all(one.is_complete or one.verdict is not Verdict.PASSED for one in outcome.judgements):
        return ""
    return (
        "The run has too many crashes to try them all, so the states are a sample. Another --seed"
        " gives another sample, and a shorter run has fewer crashes."
    )


def _verdict_sentence(outcome: CrashOutcome) -> str:
    first, second = outcome.judgements
    if first.verdict is Verdict.VIOLATED:
        return f"Violated: a crash can make the check fail on TideFS in mode {first.rules}."
    if second.verdict is Verdict.VIOLATED:
        return f"Violated: the check can fail {_title(second)}."
    if outcome.verdict is Verdict.UNKNOWN:
        cause = "was interrupted" if outcome.is_interrupted else "could not finish"
        return f"Unknown: the test {cause}, and had found no violation until then."
    states = "all" if first.is_complete and second.is_complete else "a sample of the"
    return f"Passed: the check succeeds in {states} crash states."


def _command(plan: Plan) -> list[str]:
    words = ["--crash-states", "--mode", plan.mode]
    words += ["--prepare", plan.prepare] if plan.prepare else []
    words += ["--run", plan.commands[0], "--check", plan.check]
    words += ["--duration", duration_option(plan.duration_s), "--seed", str(plan.seed)]
    return shell_words(plan, words)


def as_json(outcome: CrashOutcome) -> dict[str, Any]:
    """The results. `docs/reference/stress-results.md` lists the keys, which are stable."""
    plan = outcome.plan
    return {
        "verdict": outcome.verdict.value,
        "interrupted": outcome.is_interrupted,
        "command": " ".join(_command(plan)),
        "plan": {
            "source": plan.source or None,
            "mode": plan.mode,
            "prepare": plan.prepare or None,
            "commands": plan.commands,
            "check": plan.check,
            "duration_s": plan.duration_s,
            "seed": plan.seed,
        },
        "calls": outcome.calls,
        "obstacle": outcome.obstacle or None,
        "warnings": _warnings(outcome),
        "crash_states": [
            {
                "rules": one.rules,
                "verdict": one.verdict.value,
                "states": one.states,
                "sampled": bool(one.states) and not one.is_complete,
                "checked": one.checked,
                "failure": one.failure and _failure_as_json(one.failure),
            }
            for one in outcome.judgements
        ],
    }


def _failure_as_json(failure: FailedState) -> dict[str, Any]:
    explanation = failure.explanation
    calls = [
        {"number": call.number, "call": call.text, "loss": call.fate or None}
        for call in explanation.calls
    ]
    return {
        "detail": _crash_sentence(explanation),
        "calls": calls,
        "remedy": explanation.remedy,
        "check_output": failure.output,
        "directory": failure.directory,
    }
