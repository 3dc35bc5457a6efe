"""Reads the text of an experiment (docs/reference/experiments.md). Pure."""

import codecs
import re
import unicodedata
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from ....client.modes import MODE_NAMES, canonical_name
from .guarantees import CODA, MODES, SENTENCES
from .model import (
    BLOCKED,
    DONE,
    FAILED,
    NO_EXPECTATION,
    UNFORESEEN,
    UNSUPPORTED,
    Guarantee,
    Litmus,
    Outcome,
    Seen,
    outcome_of,
)
from .phrases import ACTIONS, FILES, MistakeError, meaning_of, number, spelled
from .steps import LEADER_DIES, NAMES, OBSERVING, File, KillLeader, Part, Race, Step, Until
from .usage import Usage

RACE_REPEATS = 12
_ANY = "*"
_SETUP, _TOGETHER = "setup", "together"
_OF_ANY_RUN = (BLOCKED, FAILED, UNSUPPORTED)
_NOT_DATA = re.compile(
    r"there|absent|got it|refused|not here|none|nothing|\d+( to \d+| records)?|[\d.]+ blocks?"
)
"""The observations other than the contents of blocks."""


def parse(name: str, data: bytes) -> Litmus:
    """The experiment in the contents of a file. MistakeError, whose text begins with the line."""
    is_wide = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    text = data.decode("utf-16" if is_wide else "utf-8", errors="replace")
    reader = _Reader(name)
    for at, line in enumerate(re.split(r"\r*\n|\r", text), 1):
        with _on_line(at):
            if cleaned := _cleaned(line):
                reader.read(at, cleaned)
    return reader.finish()


@contextmanager
def _on_line(at: int) -> Iterator[None]:
    try:
        yield
    except MistakeError as error:
        raise MistakeError(f"line {at}: {error}") from None


def _cleaned(line: str) -> str:
    """Remove the comment, and what editors add: invisible marks, other spaces and apostrophes."""
    line = unicodedata.normalize("NFC", line).replace("\N{RIGHT SINGLE QUOTATION MARK}", "'")
    line = " ".join("".join(one for one in line if unicodedata.category(one) != "Cf").split())
    if not re.match("question|source", line, re.I):
        line = line.partition("#")[0].strip()
    if any(unicodedata.category(one) == "Cc" for one in line):
        raise MistakeError("there is a control character; save the file as plain text in UTF-8")
    if "\N{REPLACEMENT CHARACTER}" in line:
        raise MistakeError("a character is not valid in UTF-8; save the file in that encoding")
    return line


class _Reader:
    """Collects the lines of one file. Those about outcomes refer to all steps, so come last."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._at = 0
        self._headers: dict[str, str] = {}
        self._files: dict[str, File] = {}
        self._before: list[Step] = []
        self._program: list[Part] = []
        self._race: list[Step] = []
        self._steps: dict[int, Step | Until] = {}
        self._block, self._block_at = "", 0
        self._claims: list[tuple[str, int, str]] = []

    def read(self, at: int, line: str) -> None:
        self._at = at
        first, rest, *_ = [*re.split(" ?: ?| ", line, maxsplit=1), ""]
        keyword = first.lower()
        if keyword in ("question", "source", "repeat"):
            self._header(keyword, rest)
        elif keyword in ("outcome", "expect", "inconclusive"):
            self._claims.append((keyword, at, rest))
        elif keyword == "file":
            file = meaning_of(f"file {rest.rstrip('.')}", FILES)
            if self._files.setdefault(file.name, file) is not file:
                raise MistakeError(f"file {file.name} is described twice; remove one line")
        elif keyword == _SETUP or (keyword == _TOGETHER and not rest):
            self._begin(keyword, rest)
        elif line.lower() == "end":
            self._end()
        elif line.lower().rstrip(".") == LEADER_DIES:
            self._add(KillLeader())
        elif first.upper() in tuple(NAMES):
            self._step(NAMES.index(first.upper()), re.sub(r"(?<=\w)\.$", "", rest))
        else:
            raise MistakeError(
                f'"{line}" is not a known line; begin with A, B, C, D, file, expect, outcome,'
                f' question or #, or write "{LEADER_DIES}", "together:" or "end"'
            )

    def _header(self, keyword: str, text: str) -> None:
        if keyword in self._headers:
            raise MistakeError(f'"{keyword}" appears twice; remove one')
        if keyword == "repeat":
            number(text)
        self._headers[keyword] = text

    def _begin(self, keyword: str, text: str) -> None:
        if self._block:
            raise MistakeError(f'the block of line {self._block_at} is still open; add "end"')
        if keyword == _SETUP:
            if self._program:
                raise MistakeError("the setup follows a step; move it before the first step")
            self._header(keyword, text or "The setup steps have run.")
        self._block, self._block_at = keyword, self._at

    def _end(self) -> None:
        if not self._block:
            raise MistakeError('no block is open; remove "end", or add "together:" above')
        block, self._block = self._block, ""
        if block == _TOGETHER:
            if len({step.who for step in self._race}) < 2:
                raise MistakeError("the block has no race; give it steps of at least two mounts")
            self._add(Race(tuple(self._race)))
            self._race.clear()

    def _step(self, who: int, text: str) -> None:
        phrase, *wanted = re.split(" until ", text, maxsplit=1, flags=re.I)
        action = meaning_of(phrase, ACTIONS)
        sees = action.method in OBSERVING and self._block != _SETUP
        step: Step | Until = Step(who, action, f"line {self._at}" if sees else "")
        if wanted:
            earlier = [*self._steps.values()][len(self._before) :]
            if not sees or all(one.who == who for one in earlier):
                raise MistakeError(
                    '"until" has nothing to wait for; use it with a step that sees something, after'
                    " a step of another mount"
                )
            step = Until(who, action, spelled(wanted[0]))
        self._steps[self._at] = step
        self._add(step)

    def _add(self, part: Part) -> None:
        if self._program and isinstance(self._program[-1], Until):
            raise MistakeError('a step follows the one with "until"; move that one to the end')
        if not self._block:
            self._program.append(part)
        elif isinstance(part, Step):
            (self._before if self._block == _SETUP else self._race).append(part)
        else:
            raise MistakeError('this step cannot be in a block; move it below "end"')

    def finish(self) -> Litmus:
        if self._block:
            raise MistakeError(f'line {self._block_at}: the block has no end; add "end" below it')
        if len(self._steps) == len(self._before):
            raise MistakeError(
                f'line {self._at or 1}: no mount has a step; add one, as in "A creates x"'
            )
        usage = Usage(self._files.values(), (step.action for step in self._steps.values()))
        for at, step in self._steps.items():
            with _on_line(at):
                usage.check(step.who, step.action)
        claims = _Claims(self._experiment())
        for keyword, at, text in sorted(self._claims, key=lambda claim: claim[0] != "outcome"):
            readers: dict[str, Callable[[str], None]] = {
                "outcome": claims.outcome,
                "expect": partial(claims.expect, at),
                "inconclusive": claims.inconclusive,
            }
            with _on_line(at):
                readers[keyword](text)
        return claims.test

    def _experiment(self) -> Litmus:
        steps = self._steps.values()
        is_offline = any(step.action.method in ("disconnect", "reconnect") for step in steps)
        has_race = any(isinstance(part, Race) for part in self._program)
        return Litmus(
            name=self._name,
            question=self._headers.get("question", "What do the mounts see?"),
            source=self._headers.get("source", "an experiment file"),
            mounts=max(step.who for step in steps) + 1,
            files=tuple(self._files.values()),
            program=tuple(self._program),
            outcomes=(),
            guarantees=dict.fromkeys([CODA] if is_offline else MODES, NO_EXPECTATION),
            repeats=int(self._headers.get("repeat", RACE_REPEATS if has_race else 1)),
            kills=any(isinstance(part, KillLeader) for part in self._program),
            before=tuple(self._before),
            setup_description=self._headers.get(_SETUP, ""),
            observed=tuple(step.seen for step in steps if isinstance(step, Step) and step.seen),
            is_own=True,
        )


class _Claims:
    """Adds the named and the expected outcomes to ``test``."""

    def __init__(self, test: Litmus) -> None:
        self.test = test
        self._words = {file.word for file in test.files} | {
            str(step.action.arguments[1])
            for step in test.steps
            if step.action.method in ("write", "make", "publish", "store")
        }

    def outcome(self, text: str) -> None:
        found = re.fullmatch(r"([^=:]+?) ?= ?([^:]+?)(?: ?: ?(.*))?", text)
        if not found:
            raise MistakeError('the outcome is incomplete; write it as "outcome stale = old"')
        name, values, description = found.groups()
        if self._named(name) or name.lower() in (*_OF_ANY_RUN, UNFORESEEN):
            raise MistakeError(f'"{name}" already names an outcome; choose another name')
        example, *others = map(self._seen, _alternatives(values))
        self._add(Outcome(name, description or name, example, tuple(others)))

    def expect(self, at: int, text: str) -> None:
        found = re.fullmatch(r"([^:]*\w) ?: ?(.+?)(?: ?\(rule ?: ?(.+)\))?\.?", text.lower())
        if not found:
            raise MistakeError('the expectation is incomplete; write it as "expect session: old"')
        names, outcomes, rule = found.groups()
        allowed = frozenset(map(self._outcome_name, _alternatives(outcomes)))
        guarantees = dict(self.test.guarantees)
        for name in guarantees if names == "all" else names.replace(",", " ").split():
            mode = canonical_name(name)
            if mode not in MODES:
                raise MistakeError(f'"{name}" is not a mode; use all, {", ".join(MODE_NAMES)}')
            if mode not in guarantees:
                raise MistakeError(f"a mount in mode {name} cannot disconnect; name {CODA} instead")
            if guarantees[mode].allowed:
                raise MistakeError(f'{name} has two expectations; join them with "or"')
            rules = SENTENCES[mode]
            if rule and rule not in rules:
                raise MistakeError(f'{name} has no rule "{rule}"; use one of {", ".join(rules)}')
            because = rules[rule] if rule else f"line {at} expects {outcomes}"
            guarantees[mode] = Guarantee(allowed, because)
        self.test = self.test._replace(guarantees=guarantees)

    def inconclusive(self, text: str) -> None:
        if self.test.inconclusive:
            raise MistakeError('"inconclusive" appears twice; remove one')
        name = self._outcome_name(text.lower())
        self.test = self.test._replace(inconclusive=name)

    def _add(self, outcome: Outcome) -> None:
        self.test = self.test._replace(outcomes=(*self.test.outcomes, outcome))

    def _named(self, name: str) -> str:
        return next(
            (one.name for one in self.test.outcomes if one.name.lower() == name.lower()), ""
        )

    def _outcome_name(self, text: str) -> str:
        """The outcome with this name or these values, which is listed from now on."""
        if name := self._named(text):
            return name
        if _ANY in text:
            raise MistakeError(f'{_ANY} needs a named outcome; add "outcome NAME = {text}"')
        seen = {"any step": text} if text in _OF_ANY_RUN else self._seen(text)
        name = text if text in _OF_ANY_RUN else outcome_of(self.test, seen)
        if not self._named(name):
            self._add(Outcome(name, self.test.description(name), seen))
        return name

    def _seen(self, text: str) -> Seen:
        keys = self.test.observed
        values = [] if text.lower() == DONE else [spelled(one) for one in text.split(",")]
        if len(values) != len(keys):
            remedy = f"give one value for each of these, with commas between: {', '.join(keys)}"
            raise MistakeError(
                f'"{text}" does not match the steps that see something; '
                + (remedy if keys else 'add such a step, as in "B reads x"')
            )
        seen = {key: value for key, value in zip(keys, values, strict=True) if value != _ANY}
        for value in seen.values():
            words = set(re.split("[ /]", re.sub(r" x\d+\b", "", value))) - {"torn", "zeros"}
            if not words <= self._words and not _NOT_DATA.fullmatch(value):
                examples = ", ".join([*sorted(self._words), "nothing", "there", "absent"])
                raise MistakeError(f'no step can see "{value}"; give a value such as {examples}')
        return seen


def _alternatives(text: str) -> list[str]:
    return re.split(",? or ", text, flags=re.I)
