"""The command line that repeats a stress test."""

import shlex
from collections.abc import Collection

from .....fs.process.quantities import DURATION_UNITS_MS
from ..faults import FAULTS
from ..outcome import Outcome
from ..workloads.catalogue import RUN, WORKLOADS, exclusion


def command_line(outcome: Outcome) -> str:
    """The command with the same plan and seed, on one line and quoted for a shell."""
    plan = outcome.plan
    words = [word for path in plan.paths for word in ("--path", path)]
    if not plan.paths:
        words += ["--mode", plan.mode, "--mounts", str(plan.mounts)]
    if plan.guarantees != plan.mode:
        words += ["--as-if", plan.guarantees]
    workloads = _selection("workload", plan.workloads, WORKLOADS, outcome.omitted)
    if workloads == "all":
        workloads = ",".join(["all", *(name for name in plan.workloads if exclusion(name, plan))])
    if workloads != ("none" if plan.commands or plan.calls else "all"):
        words += ["--workload", workloads]
    faults = _selection("fault", plan.faults, FAULTS, outcome.omitted)
    if faults != ("all" if plan.is_temporary and not plan.calls else "none"):
        words += ["--fault", faults]
    words += [word for command in plan.commands for word in ("--run", command)]
    words += [word for call in plan.calls for word in ("--call", call)]
    words += ["--duration", _duration(plan.duration_s), "--seed", str(plan.seed)]
    if plan.source:
        words = [*words, "--", plan.source] if plan.source[0] == "-" else [plan.source, *words]
    return " ".join(["tidefs", "stress", *map(_quoted, words)])


def _duration(seconds: float) -> str:
    total_ms = round(seconds * 1000)
    unit = next(unit for unit in ("h", "m", "s", "ms") if total_ms % DURATION_UNITS_MS[unit] == 0)
    return f"{total_ms // DURATION_UNITS_MS[unit]}{unit}"


def _selection(
    noun: str, chosen: Collection[str], known: Collection[str], omitted: Collection[str]
) -> str:
    names = [name for name in chosen if name != RUN]
    if not names:
        return "none"
    usable = {name for name in known if f"{noun} {name}" not in omitted}
    return "all" if usable == set(names) else ",".join(names)


def _quoted(word: str) -> str:
    """Control characters need the quotes ``$'...'`` (bash(1), "QUOTING")."""
    if word.isprintable():
        return shlex.quote(word)
    return "$'" + "".join(map(_escaped, word)) + "'"


def _escaped(character: str) -> str:
    if character.isprintable() and character not in "'\\":
        return character
    return "".join(f"\\{byte:03o}" for byte in character.encode(errors="surrogateescape"))
