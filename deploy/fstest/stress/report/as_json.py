"""The result of a stress test as JSON. `docs/reference/stress-results.md` lists the keys.

The keys are stable, so they are spelled out here and not derived from the names of fields.
"""

import errno
from typing import Any

from ..checkers.excuses import ExcuseUsage
from ..latencies import Histogram
from ..model import Check, StressPlan, WorkloadStep
from ..outcome import StressOutcome
from . import summary
from .summary import command_line

DIGITS = 6


def as_json(outcome: StressOutcome) -> dict[str, Any]:
    """The results. Times are seconds since the start of the test."""
    series = outcome.series
    return {
        "verdict": outcome.verdict.value,
        "interrupted": outcome.is_interrupted,
        "started_at": outcome.started_at,
        "elapsed_s": _since_start(outcome, outcome.ended_s),
        "command": command_line(outcome),
        "plan": _plan(outcome.plan),
        "omitted": [{"name": name, "reason": reason} for name, reason in outcome.omitted.items()],
        "checks": [_check(outcome, check) for check in outcome.checks],
        "excuses": [_usage(outcome, usage) for usage in outcome.excuses],
        "rounds": [_period(outcome, *period) for period in outcome.rounds],
        "faults": [
            {"kind": fault.kind, "description": fault.description}
            | _period(outcome, fault.began_s, fault.ended_s)
            for fault in outcome.faults
        ],
        "workloads": {name: _operations(total) for name, total in summary.totals(outcome).items()},
        "series": {
            "interval_s": series.interval_s,
            "workloads": {
                name: [
                    {"began_s": index * series.interval_s} | _operations(histogram)
                    for index, histogram in sorted(series.workloads.get(name, {}).items())
                    if histogram.count
                ]
                for name in outcome.plan.workloads
            },
        },
    }


def _since_start(outcome: StressOutcome, moment_s: float | None) -> float | None:
    return None if moment_s is None else round(moment_s - outcome.began_s, DIGITS)


def _period(outcome: StressOutcome, began_s: float, ended_s: float | None) -> dict[str, Any]:
    return {"began_s": _since_start(outcome, began_s), "ended_s": _since_start(outcome, ended_s)}


def _plan(plan: StressPlan) -> dict[str, Any]:
    return {
        "source": plan.source or None,
        "paths": plan.paths,
        "mode": plan.mode or None,
        "guarantees": plan.guarantees,
        "mounts": plan.mounts,
        "workloads": plan.workloads,
        "faults": plan.faults,
        "commands": plan.commands,
        "check": plan.check or None,
        "fault_command": plan.fault_command or None,
        "repair_command": plan.repair_command or None,
        "calls": plan.calls,
        "duration_s": plan.duration_s,
        "seed": plan.seed,
    }


def _check(outcome: StressOutcome, check: Check) -> dict[str, Any]:
    return {
        "subject": check.subject,
        "guarantee": check.guarantee,
        "verdict": check.verdict.value,
        "checked": check.count,
        "detail": check.detail,
        "steps": [_step(outcome, step) for step in check.steps],
        "paths": [*check.paths],
        "events": [*check.events],
    }


def _usage(outcome: StressOutcome, usage: ExcuseUsage) -> dict[str, Any]:
    excuse = usage.excuse
    first = usage.first
    return {
        "name": excuse.name,
        "allows": excuse.allows,
        "source": excuse.source,
        "bug": bool(excuse.bug_test),
        "count": usage.count,
        "outputs": sorted(usage.outputs.values()),
        "first": {"file": first.file, "mount": first.mount}
        | _period(outcome, first.began_s, first.ended_s),
    }


def _step(outcome: StressOutcome, step: WorkloadStep) -> dict[str, Any]:
    return {
        "mount": step.mount,
        "operation": step.what,
        **_period(outcome, step.began_s, step.ended_s),
        "result": step.result,
        "error": errno.errorcode.get(step.error, str(step.error)) if step.error else None,
    }


def _operations(histogram: Histogram) -> dict[str, Any]:
    latencies = zip(("median_s", "p99_s", "longest_s"), summary.latencies_s(histogram), strict=True)
    return {"operations": histogram.count, "interrupted": histogram.failed} | {
        key: round(value, DIGITS) if histogram.count else None for key, value in latencies
    }
