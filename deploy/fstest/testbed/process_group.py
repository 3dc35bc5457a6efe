"""Runs a program whose processes all end with the block that started it, or with its caller."""

import os
import re
import signal
import subprocess
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

TAIL_BYTES = 8_192
TERMINATE_S = 5
DRAIN_S = 1
LINES_SHOWN = 12
LINE_CHARACTERS_MAX = 200
_GUARD = ("/bin/sh", "-c", "trap '' TERM; read line; kill -KILL 0")
"""The leader of the group. It kills the group when its input ends, as when the caller is killed."""
_IN_DIRECTORY = ("sh", "-c", 'cd "$0" && exec "$@"')
"""Popen's ``cwd`` would block the caller for as long as the mount blocks."""


class ProcessGroup:
    """Programs that end at ``close``, with all their processes. Ctrl-C does not reach them."""

    def __init__(self) -> None:
        self._guard = subprocess.Popen(_GUARD, stdin=subprocess.PIPE, process_group=0)
        self.id = self._guard.pid

    def start(self, line: Sequence[str | Path], **options: Any) -> "subprocess.Popen[bytes]":
        """Start a program with the options of Popen, and a pipe for its output."""
        return subprocess.Popen(line, stdout=subprocess.PIPE, process_group=self.id, **options)

    def close(self) -> None:
        """Kill what still runs."""
        with self._guard:
            pass  # the guard reads the end of its input


class Program:
    """A running program. ``output``: the end of its standard output and standard error. Nothing
    after the first match of ``decisive`` is retained, so that further output cannot displace it."""

    def __init__(self, process: "subprocess.Popen[bytes]", group: int, decisive: str = "") -> None:
        self.output = b""
        self._decisive = decisive.encode()
        self._process = process
        self._group = group
        self._ended = threading.Event()
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()
        threading.Thread(target=self._reap, daemon=True).start()

    def _read(self) -> None:
        assert self._process.stdout is not None
        with self._process.stdout as stream:
            while data := os.read(stream.fileno(), 1 << 16):
                output = self.output + data
                if self._decisive and (found := re.search(self._decisive, output)):
                    self.output = output[: found.end()][-TAIL_BYTES:] + b"[the rest is omitted]"
                    break
                self.output = output[-TAIL_BYTES:]
            while os.read(stream.fileno(), 1 << 16):
                pass

    def _reap(self) -> None:
        self._process.wait()
        self._ended.set()

    def wait(self, timeout_s: float) -> int | None:
        """Return the exit code, which is negative after a signal; None if the program runs on."""
        return self._process.returncode if self._ended.wait(timeout_s) else None

    def end(self) -> None:
        """End the program and the processes that it has left in the background."""
        if not self._ended.is_set():
            os.killpg(self._group, signal.SIGTERM)
            self._ended.wait(TERMINATE_S)
        os.killpg(self._group, signal.SIGKILL)
        if not self._ended.wait(DRAIN_S):
            self._process.kill()  # the program has left the group
        self._ended.wait()
        self._reader.join(DRAIN_S)  # a daemon can hold the pipe open


@contextmanager
def running(
    line: Sequence[str], directory: Path, variables: Mapping[str, str], decisive: str = ""
) -> Iterator[Program]:
    """Start the program in ``directory``, without input, and with additional ``variables``."""
    with closing(ProcessGroup()) as group:
        process = group.start(
            [*_IN_DIRECTORY, directory, *line],
            stdin=subprocess.DEVNULL,
            stderr=subprocess.STDOUT,
            env={**os.environ, **variables},
        )
        program = Program(process, group.id, decisive)
        try:
            yield program
        finally:
            program.end()


def ending(status: int) -> str:
    """Describe an exit code, which is negative after a signal."""
    return f"exit code {status}" if status >= 0 else f"killed by signal {-status}"


def with_output(sentences: str, output: str) -> str:
    """Append the last lines of a program's output to sentences about the program."""
    last = output.strip().expandtabs().splitlines()[-LINES_SHOWN:]
    lines = [line[:LINE_CHARACTERS_MAX] for line in last]
    heading = "Its output ends with:" if lines else "It printed nothing."
    return "\n".join([f"{sentences} {heading}", *lines])
