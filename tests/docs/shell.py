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


def script_of(commands: list[str]) -> str:
    """A script that stops at the first command that fails. ``results_of`` parses its output."""
    check = r"status=$?; printf '\0%s\0' $status; [ $status = 0 ] || exit"
    return "".join(f"{command}\n{check}\n" for command in commands)


def results_of(commands: list[str], output: str) -> list[Result]:
    parts = output.split(END)
    ended = zip(commands, parts[1::2], parts[::2], strict=False)
    return [Result(command, int(status), text) for command, status, text in ended]


def run_in_shell(commands: list[str], directory: Path) -> list[Result]:
    """Run the commands with the ``tidefs`` of this environment."""
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    with tempfile.TemporaryFile("w+") as output:  # a server would keep a pipe open
        subprocess.run(
            ["bash", "-c", script_of(commands)],
            cwd=directory,
            env={**os.environ, "PATH": path, "LC_ALL": "C"},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            check=False,
        )
        output.seek(0)
        return results_of(commands, output.read())


def assert_all_succeeded(commands: list[str], results: list[Result]) -> None:
    for command, status, output in results:
        assert status == 0, f"`{command}` ended with {status}:\n{output}"
    assert len(results) == len(commands) > 0
