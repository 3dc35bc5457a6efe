"""Starts and commands the processes of ``locker.py``."""

import contextlib
import queue
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

LOCKER = Path(__file__).with_name("locker.py")
ANSWER_TIMEOUT_S = 60.0
SHORT_LEASE = "4s"
"""For tests that wait for a session to expire."""
STILL_WAITS_S = 0.3
"""A call without a reply after this time is blocked: a free lock is granted in milliseconds."""


class Locker:
    """A ``locker.py`` process that executes commands."""

    def __init__(self) -> None:
        self.process = subprocess.Popen(
            [sys.executable, str(LOCKER)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self._answers: queue.Queue[str] = queue.Queue()
        self._listener = threading.Thread(target=self._listen, daemon=True)
        self._listener.start()

    def _listen(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self._answers.put(line.strip())

    def tell(self, order: str) -> None:
        """Send a command without waiting for its answer."""
        assert self.process.stdin is not None
        self.process.stdin.write(order + "\n")
        self.process.stdin.flush()

    def answer(self) -> str:
        """Return the answer to the oldest unanswered command."""
        return self._answers.get(timeout=ANSWER_TIMEOUT_S)

    def ask(self, order: str) -> str:
        """Execute a command; return the repr of its value, or ``! NAME`` of an errno."""
        self.tell(order)
        return self.answer().removeprefix("= ")

    def must(self, *orders: str) -> None:
        """Execute commands, and assert that none fails."""
        for order in orders:
            answer = self.ask(order)
            assert not answer.startswith("!"), f"{order}: {answer}"

    def still_waits(self) -> bool:
        """Whether there is no answer yet."""
        try:
            answer = self._answers.get(timeout=STILL_WAITS_S)
        except queue.Empty:
            return True
        raise AssertionError(f"it did not wait: {answer}")

    def signal(self) -> None:
        self.process.send_signal(signal.SIGUSR1)

    def end(self) -> None:
        self.process.kill()
        self.process.wait()
        self._listener.join()
        for stream in (self.process.stdin, self.process.stdout):
            assert stream is not None
            with contextlib.suppress(BrokenPipeError):
                stream.close()


@pytest.fixture
def new_locker() -> Iterator[Callable[[Path], Locker]]:
    """A factory of processes that have opened a file."""
    made: list[Locker] = []

    def make(path: Path) -> Locker:
        locker = Locker()
        made.append(locker)
        locker.must(f"open_({str(path)!r})")
        return locker

    yield make
    for locker in made:
        locker.end()
