"""Says which step has refuted a prediction, and why. Pure.

The reason consists of facts of the run, and of the rule of the mode for that kind of step.
"""

from collections.abc import Iterator, Sequence
from itertools import takewhile

from .contents import words_of
from .guarantees import AFS, CODA, NFS, STRICT, UNCACHED
from .model import ANY, BLOCKED, REQUEST, UNSUPPORTED, Litmus, Result, Run, agrees, is_error
from .steps import ServerRead, Step
from .values import WRITING

_OPEN_FILE, _CONTENTS, _SIZE, _NAMES, _LOCKS = range(5)
_TOPICS = {
    **dict.fromkeys(("read", "add_one"), _OPEN_FILE),
    **dict.fromkeys(("peek", "try_peek", "read_number", "count_records"), _CONTENTS),
    "size": _SIZE,
    "try_lock": _LOCKS,
}
"""What each method observes. Any other one, and any error, observes names."""
_OF_LOCKS = "A lock is refused until its holder unlocks or closes the file, or has failed."
_AT_ONCE = "Every machine sees a created, renamed or deleted name at once."
_SEQUENTIAL = {
    **dict.fromkeys(
        (_OPEN_FILE, _CONTENTS, _SIZE),
        "Every call sees the latest write of any machine, whether or not the file was closed.",
    ),
    _NAMES: _AT_ONCE,
    _LOCKS: _OF_LOCKS,
}
_SESSION = {
    _OPEN_FILE: "An open file shows the version at its open, plus the writes of its own machine.",
    _CONTENTS: "An open gets the whole file of the last writer that has closed it, unless its own"
    " machine has unpublished writes.",
    _SIZE: "Other machines see a new size when the writer closes the file.",
    _NAMES: _AT_ONCE,
    _LOCKS: _OF_LOCKS,
}
_RULES = {
    STRICT: _SEQUENTIAL,
    UNCACHED: _SEQUENTIAL,
    NFS: {
        _OPEN_FILE: "An open file is read from the cache, which is checked only every 3 to 60 s.",
        _CONTENTS: "An open gets the bytes that were closed or synced last, in the file to which"
        " its cached name leads.",
        _SIZE: "A size is cached for 3 to 60 s, and a writer sends it at the close.",
        _NAMES: "A name that a machine has looked up, present or not, is cached for 3 to 60 s.",
        _LOCKS: _OF_LOCKS,
    },
    AFS: _SESSION,
    CODA: _SESSION,
}
_OF_OFFLINE = "An offline machine uses only its cache, and sends its changes when it reconnects."
_OF_REMOVAL = (
    "Line {} deletes {}, and line {} writes it on another machine: this is a remove/update"
    " conflict, in which the write takes precedence over the removal."
)
_OF_CRASH = "A crash loses the writes that the machine has not sent or synced."


def explanation(result: Result) -> str:
    """The first step that differs from the nearest allowed outcome. Empty if there is none."""
    test, run = result.test, result.representative
    if (
        not result.forbidden
        or run is None
        or test.classify
        or run.outcome in (BLOCKED, UNSUPPORTED)
    ):
        return ""
    found = test.values(run.seen)
    values = [value for _, value in found]

    def agreeing(expected: Sequence[str]) -> int:
        return len([*takewhile(bool, map(agrees, expected, values))])

    expected = max(_allowed_values(result), key=agreeing, default=[])
    at = agreeing(expected)
    wanted = expected[at] if at < len(expected) else ANY
    if is_error(wanted) and len(expected) != len(values) and not any(map(is_error, values[at:])):
        return f"No step has failed with {wanted}. {_rule(result, _NAMES)}".strip()
    if at == len(found) or (wanted == ANY and not is_error(values[at])):
        return ""
    step, value = found[at]
    what = f"fails with {value}" if is_error(value) else f"sees {value}, not {wanted}"
    topic = (
        _NAMES if is_error(value) or is_error(wanted) else _TOPICS.get(step.action.method, _NAMES)
    )
    sentences = [
        f'Line {step.line}, "{step.statement}", {what}.',
        *(_origins(test, value) if topic in (_OPEN_FILE, _CONTENTS) else ()),
        "The step has sent no request." if _is_local(run, step) else "",
        _rule(result, topic),
    ]
    return " ".join(filter(None, sentences))


def _allowed_values(result: Result) -> Iterator[Sequence[str]]:
    keys = result.test.observed
    for outcome in result.test.outcomes:
        if outcome.name in result.guarantee.allowed:
            yield from outcome.failures
            for seen in (outcome.example, *outcome.others):
                if seen.keys() <= {*keys}:
                    yield [seen.get(key, ANY) for key in keys]


def _origins(test: Litmus, value: str) -> Iterator[str]:
    """Where each word of a value comes from, if only one place has it."""
    for word in sorted(words_of(value)):
        origins = {"the initial contents" for one in test.files if one.blocks and one.word == word}
        for step in test.steps:
            if step.action.method in WRITING and step.action.arguments[1] == word:
                origins.add(f"line {step.line}")
        if len(origins) == 1:
            yield f'"{word}" comes from {origins.pop()}.'


def _is_local(run: Run, step: Step | ServerRead) -> bool:
    """Whether the step has certainly sent no request."""
    event = next((one for one in run.events if one.line == step.line), None)
    if event is None or run.messages is None:
        return False
    requests = (one for one in run.messages if (one.who, one.kind) == (event.who, REQUEST))
    return not any(event.began_us <= one.at_us <= event.ended_us for one in requests)


def _removal_conflicts(test: Litmus) -> Iterator[str]:
    """The files that one machine deletes and another writes, while one of the two is offline."""
    offline: set[int] = set()
    opened: dict[tuple[int, object], object] = {}
    unseen: list[tuple[Step, object, set[int]]] = []
    """Each change with its file, and the machines that have been offline ever since."""
    for step in test.steps:
        method, arguments = step.action.method, step.action.arguments
        if method in ("disconnect", "cut_off"):
            offline.add(step.who)
        elif method == "reconnect":
            for machines in (offline, *(since for *_, since in unseen)):
                machines.discard(step.who)
        elif method == "open":
            opened[step.who, arguments[2]] = arguments[0]
        elif method in (*WRITING, "delete"):
            is_open_file = method in ("write", "store")
            file = opened.get((step.who, arguments[0])) if is_open_file else arguments[0]
            for earlier, other_file, since in unseen:
                removal, write = (step, earlier) if method == "delete" else (earlier, step)
                is_pair = removal.action.method == "delete" and write.action.method in WRITING
                is_concurrent = earlier.who != step.who and since & {earlier.who, step.who}
                if is_pair and is_concurrent and other_file == file:
                    yield _OF_REMOVAL.format(removal.line, file, write.line)
                    return
            unseen.append((step, file, set(offline)))


def _rule(result: Result, topic: int) -> str:
    """The rule of the mode that has run. That of another file system is unknown."""
    if result.mode not in _RULES:
        return ""
    rules, test = [_RULES[result.mode][topic]], result.test
    if result.mode == CODA and test.uses("disconnect", "cut_off"):
        rules += [_OF_OFFLINE, *_removal_conflicts(test)]
    if test.uses("crash", "go_down"):
        rules.append(_OF_CRASH)
    return " ".join(rules)
