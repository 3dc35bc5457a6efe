"""A process that makes calls, and the connection to it. Each message is one line of JSON."""

import errno
import json
import os
import resource
import subprocess
import sys
import tempfile

from .calls import LeftOutError, ProcessCalls, ProgramSite
from .descriptions import Times, describe_error
from .syntax import parse

Result = str | Times | None
"""None: the call was left out."""


class Caller:
    """One process, which takes part in many programs. ``user``: None for that of this process."""

    def __init__(self, user: int | None) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-P", "-m", __name__, *([] if user is None else [str(user)])],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def call(self, place: ProgramSite, line: str) -> Result:
        """Make one call."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(json.dumps([place, line]) + "\n")
        self._process.stdin.flush()
        if not (reply := self._process.stdout.readline()):
            raise RuntimeError(f"{line}: the process ended with status {self._process.wait()}")
        result: str | list[int] | None = json.loads(reply)
        return Times(*result) if isinstance(result, list) else result

    def close(self) -> None:
        """End the process."""
        with self._process:
            self._process.kill()


def _result(calls: ProcessCalls, place: ProgramSite, line: str) -> Result:
    _, method, arguments = parse(line)
    try:
        result = getattr(calls, method)(*arguments)
    except LeftOutError:
        return None
    except OSError as error:
        if place.is_oracle and error.errno == errno.EOPNOTSUPP:  # Omission.UNSUPPORTED
            return None
        return describe_error(error)
    return "ok" if result is None else result if isinstance(result, Times) else str(result)


def _serve(bounce: int) -> None:
    programs: dict[ProgramSite, ProcessCalls] = {}
    for request in sys.stdin:
        fields, line = json.loads(request)
        place = ProgramSite(*fields)
        if place not in programs:
            programs[place] = ProcessCalls(place, bounce)
        result = _result(programs[place], place, line)
        if parse(line).method == "exit":
            del programs[place]
        sys.stdout.write(json.dumps(result) + "\n")
        sys.stdout.flush()


def _main() -> None:
    os.umask(0)
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with tempfile.TemporaryFile() as bounce:
        for user in map(int, sys.argv[1:]):
            os.setgroups([])
            os.setgid(user)
            os.setuid(user)
        _serve(bounce.fileno())


if __name__ == "__main__":
    _main()
