"""Reads the text of an experiment (docs/reference/experiments.md). Does no I/O."""

import re
import unicodedata
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from ....fs.text_files import decode_text
from .claims import Claims
from .guarantees import CODA, MODES
from .model import NO_EXPECTATION, Litmus
from .phrases import ACTIONS, FILES, OF_SERVER, MistakeError, meaning_of, number
from .steps import (
    LEADER_DIES,
    NAMES,
    OBSERVING,
    InitialFile,
    KillLeader,
    Part,
    Race,
    ServerRead,
    Step,
    Until,
)
from .usage import MountUsage
from .values import Vocabulary

RACE_REPEATS = 12
_SETUP = "setup"
_TOGETHER = "together"


def parse(name: str, data: bytes) -> Litmus:
    """The experiment in the contents of a file. MistakeError, whose text begins with the line."""
    reader = _Reader(name)
    for at, line in enumerate(decode_text(data, strict=False).split("\n"), 1):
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
    line = " ".join(
        "".join(character for character in line if unicodedata.category(character) != "Cf").split()
    )
    if not re.match("question|source", line, re.I):
        line = line.partition("#")[0].strip()
    if any(unicodedata.category(character) == "Cc" for character in line):
        raise MistakeError("there is a control character; save the file as plain text in UTF-8")
    if "\N{REPLACEMENT CHARACTER}" in line:
        raise MistakeError("a character is not valid in UTF-8; save the file in that encoding")
    return line


def _server_read(line: str) -> ServerRead:
    try:
        return meaning_of(_without_full_stop(line), OF_SERVER)
    except MistakeError as mistake:
        raise MistakeError(f'{mistake}; for a crash, write "{LEADER_DIES}"') from None


def _without_full_stop(text: str) -> str:
    return re.sub(r"(?<=[\w\"'])\.$", "", text)


class _Reader:
    """Collects the lines of one file. Those about outcomes refer to all steps, so come last."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._at = 0
        self._headers: dict[str, str] = {}
        self._files: dict[str, InitialFile] = {}
        self._before: list[Step] = []
        self._program: list[Part] = []
        self._race: list[Step] = []
        self._steps: dict[int, Step | ServerRead | Until] = {}
        self._block = ""
        self._block_at = 0
        self._claims: list[tuple[str, int, str]] = []

    def read(self, at: int, line: str) -> None:
        self._at = at
        first, rest, *_ = [*re.split(" ?: ?| ", line, maxsplit=1), ""]
        keyword = first.lower()
        if keyword in ("question", "source", "repeat"):
            self._header(keyword, rest)
        elif keyword in ("outcome", "expect", "inconclusive"):
            self._claims.append((keyword, at, rest))
        elif keyword in ("file", "directory"):
            self._file(meaning_of(f"{keyword} {rest.rstrip('.')}", FILES))
        elif keyword == _SETUP or (keyword == _TOGETHER and not rest):
            self._begin(keyword, rest)
        elif line.lower() == "end":
            self._end()
        elif line.lower().rstrip(".") == LEADER_DIES:
            self._add(KillLeader())
        elif line.lower().startswith("the server"):
            self._steps[at] = _server_read(line)._replace(line=at)
            self._add(self._steps[at])
        elif first.upper() in tuple(NAMES):
            self._step(NAMES.index(first.upper()), _without_full_stop(rest))
        else:
            raise MistakeError(
                f'"{line}" is not a known line; begin with A, B, C, D, file, expect, outcome,'
                f' question or #, or write "{LEADER_DIES}", "together:" or "end"'
            )

    def _file(self, file: InitialFile) -> None:
        if self._files.setdefault(file.name, file) is not file:
            raise MistakeError(f"file {file.name} is described twice; remove one line")
        for other in self._files.values():
            outer, inner = sorted((file, other), key=lambda declared: len(declared.name))
            if inner.name.startswith(f"{outer.name}/"):
                raise MistakeError(
                    f"{inner.name} makes {outer.name} a directory with a file; remove one line"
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
        self._block = keyword
        self._block_at = self._at

    def _end(self) -> None:
        if not self._block:
            raise MistakeError('no block is open; remove "end", or add "together:" above')
        block = self._block
        self._block = ""
        if block == _TOGETHER:
            if len({step.who for step in self._race}) < 2:
                raise MistakeError("the block has no race; give it steps of at least two mounts")
            self._add(Race(tuple(self._race)))
            self._race.clear()

    def _step(self, who: int, text: str) -> None:
        phrase, *wanted = re.split(" until ", text, maxsplit=1, flags=re.I)
        action = meaning_of(phrase, ACTIONS)
        sees = action.method in OBSERVING and self._block != _SETUP
        step: Step | Until = Step(who, action, f"line {self._at}" if sees else "", self._at)
        if wanted:
            earlier = [*self._steps.values()][len(self._before) :]
            if not sees or all(
                isinstance(previous, ServerRead) or previous.who == who for previous in earlier
            ):
                raise MistakeError(
                    '"until" has nothing to wait for; use it with a step that sees something, after'
                    " a step of another mount"
                )
            step = Until(who, action, wanted[0])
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
        if not any(isinstance(part, Step | Race) for part in self._program):
            raise MistakeError(
                f'line {self._at or 1}: no mount has a step; add one, as in "A creates x"'
            )
        usage = MountUsage(self._files.values(), (step.action for step in self._steps.values()))
        for at, step in self._steps.items():
            with _on_line(at):
                usage.check(step)
        claims = Claims(self._experiment())
        for keyword, at, text in sorted(self._claims, key=lambda claim: claim[0] != "outcome"):
            readers: dict[str, Callable[[str], None]] = {
                "outcome": claims.outcome,
                "expect": partial(claims.expect, at),
                "inconclusive": claims.inconclusive,
            }
            with _on_line(at):
                readers[keyword](text)
        return claims.finish()

    def _experiment(self) -> Litmus:
        steps = self._steps.values()
        methods = {step.action.method for step in steps}
        is_offline = "disconnect" in methods or (
            "reconnect" in methods and "cut_off" not in methods
        )
        if isinstance(last := self._program[-1], Until):
            words = Vocabulary(self._files.values(), (step.action for step in steps))
            self._program[-1] = last._replace(wanted=words.spelled(last.wanted))
        has_race = any(isinstance(part, Race) for part in self._program)
        return Litmus(
            name=self._name,
            question=self._headers.get("question", "What do the mounts see?"),
            source=self._headers.get("source", "an experiment file"),
            mounts=max(step.who for step in steps if not isinstance(step, ServerRead)) + 1,
            files=tuple(self._files.values()),
            program=tuple(self._program),
            outcomes=(),
            guarantees=dict.fromkeys([CODA] if is_offline else MODES, NO_EXPECTATION),
            repeats=int(self._headers.get("repeat", RACE_REPEATS if has_race else 1)),
            kills=any(isinstance(part, KillLeader) for part in self._program),
            before=tuple(self._before),
            setup_description=self._headers.get(_SETUP, ""),
            observed=tuple(
                step.key
                for step in steps
                if isinstance(step, ServerRead) or (isinstance(step, Step) and step.seen)
            ),
            is_own=True,
        )
