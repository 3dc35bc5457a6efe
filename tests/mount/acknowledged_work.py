"""Shell programs that record each finished step, and the checks of what a crash has left of it.

A program is a loop over ``$i``. Its check gets the number of steps that must have survived, and the
number of those that were begun.
"""

import re
import shlex
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from tidefs.tests.mount.coda_sites import shell

LINES = (3, 700, 5_000, 60_000)
"""The lengths of the files: inline, in one block, buffered, and streamed."""
PRELUDE = f"""
lines=({" ".join(map(str, LINES))})
text() {{ seq "$i" $((i + lines[i % {len(LINES)}])); }}
"""
LINE = r'printf "%s %04d %0500d\n" "$who" "$i" 0'


class Steps(NamedTuple):
    """``local``: a directory on a disk that does not crash. ``is_current``: it describes the moment
    of the crash, and all of that moment must have survived."""

    done: int
    begun: int
    local: Path
    is_current: bool = False


class Program(NamedTuple):
    """``start`` runs once, before the first ``step``."""

    step: str
    check: Callable[[Path, Steps], None]
    start: str = ":"


def text(number: int) -> bytes:
    last = number + LINES[number % len(LINES)]
    return b"".join(b"%d\n" % one for one in range(number, last + 1))


def log_of(who: str, count: int) -> bytes:
    return b"".join(b"%s %04d %0500d\n" % (who.encode(), number, 0) for number in range(count))


def read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return b""


def check_files(directory: Path, prefix: str, steps: Steps) -> None:
    """Finished files are complete. The others have only a prefix of their data."""
    for number in range(steps.begun):
        found, whole = read(path := directory / f"{prefix}{number}"), text(number)
        is_right = found == whole if number < steps.done else whole.startswith(found)
        assert is_right, f"{path} has {len(found)} bytes for {len(whole)}; {steps}"


def _check_moved(directory: Path, steps: Steps) -> None:
    check_files(directory, "moved", steps)
    for number in range(steps.begun if steps.is_current else 0):
        name = f"moved{number}"
        if (steps.local / f"made{number}").exists() and not (steps.local / name).exists():
            is_there = read(directory / name) == text(number)
            assert is_there, f"{name} is in neither place"


def _check_emptied(directory: Path, steps: Steps) -> None:
    sizes = [(directory / f"emptied{number}").stat().st_size for number in range(steps.done)]
    assert not any(sizes), f"files in {directory} are not emptied: {sizes}"


def check_log(found: bytes, who: str, least: int, most: int) -> None:
    """Each line is there once, and in its place."""
    is_right = log_of(who, most).startswith(found) and found.startswith(log_of(who, least))
    numbers = [int(number) for number in re.findall(rb" (\d{4}) ", found)]
    assert is_right, f"{who} has written {least} to {most} lines: {len(found)} bytes, {numbers}"


def lines_of(path: Path, who: str) -> bytes:
    lines = read(path).splitlines(keepends=True)
    return b"".join(line for line in lines if line.startswith(f"{who} ".encode()))


def _check_commits(directory: Path, steps: Steps) -> None:
    """The history has each commit once, and all its objects."""
    if steps.done:
        subjects = shell(directory / "git", "git log --reverse --format=%s").split()
        assert subjects == [str(number) for number in range(len(subjects))]
        assert steps.done <= len(subjects) <= steps.begun
        last = shell(directory / "git", "git fsck --no-dangling >&2; git show HEAD:file")
        assert last.split() == subjects


PROGRAMS = {
    "mv": Program(
        'text >"$local/moved$i"; : >"$local/made$i"; mv "$local/moved$i" .', _check_moved
    ),
    "cat": Program(
        'text >"$local/source"; cat "$local/source" >copy$i',
        lambda directory, steps: check_files(directory, "copy", steps),
    ),
    "empty": Program("echo full >emptied$i; : >emptied$i", _check_emptied),
    "git": Program(
        "echo $i >>file; git add file; git commit -qm $i",
        _check_commits,
        start="git init -q --template= -b main git; cd git; git config gc.auto 0",
    ),
    "logger": Program(
        f"{LINE} >>log",
        lambda directory, steps: check_log(read(directory / "log"), "logger", *steps[:2]),
    ),
    "daemon": Program(
        f"{LINE} >&3",
        lambda directory, steps: check_log(read(directory / "open"), "daemon", 0, steps.begun),
        start="exec 3>>open",
    ),
    "sharer": Program(
        f"{LINE} >>shared",
        lambda directory, steps: check_log(
            lines_of(directory / "shared", "sharer"), "sharer", *steps[:2]
        ),
    ),
}
"""The programs on the mount that crashes."""


def _check_colleague(directory: Path, steps: Steps) -> None:
    check_files(directory, "theirs", steps)
    check_log(lines_of(directory / "shared", "colleague"), "colleague", *steps[:2])


COLLEAGUE = Program(f"text >theirs$i; {LINE} >>shared", _check_colleague)
"""The program on a second mount, in the same directory."""


def script_of(who: str, program: Program, local: Path, steps: int, end: str = ":") -> str:
    """A Bash script that writes ``who`` to ``local/done`` after each step, and then runs ``end``.
    It stops at the first failure, and when ``local/stop`` exists."""
    return f"""set -e; who={who}; local={shlex.quote(str(local))}; {PRELUDE}
{program.start}
for ((i = 0; i < {steps}; i++)); do
    [ ! -e "$local/stop" ] || exit 0
    {program.step}
    echo $who >>"$local/done"
done
{end}"""
