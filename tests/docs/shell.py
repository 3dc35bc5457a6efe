"""Runs the commands of a page in one shell, as a reader would."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

END = "\0"


class Result(NamedTuple):
    command: str
    status: int
    output: str


def run_in_shell(commands: list[str], directory: Path, preamble: str = "") -> list[Result]:
    """Stops at the first command that fails."""
    script = [preamble]
    for command in commands:
        script += [command, r"status=$?; printf '\0%s\0' $status; [ $status = 0 ] || exit"]
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    with tempfile.TemporaryFile("w+") as output:  # a server would keep a pipe open
        subprocess.run(
            ["bash", "-c", "\n".join(script)],
            cwd=directory,
            env={**os.environ, "PATH": path, "LC_ALL": "C"},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            check=False,
        )
        output.seek(0)
        parts = output.read().split(END)
    ended = zip(commands, parts[1::2], parts[::2], strict=False)
    return [Result(command, int(status), text) for command, status, text in ended]


def assert_all_succeeded(commands: list[str], results: list[Result]) -> None:
    assert [result for result in results if result.status] == []
    assert len(results) == len(commands) > 0
