"""A plugin of pytest: ``--journal FILE`` records each case that passes, and ``--resume`` omits the
recorded cases. A line is written when its case ends, so the journal survives a killed run."""

import contextlib
import time

import msgspec
import pytest


class Result(msgspec.Struct):
    """A case that has passed, or failed as expected. ``seconds`` include its fixtures."""

    case: str
    seconds: float


def read(path):
    """The results in a journal, without a line that a full disk has cut short."""
    results = []
    for line in path.read_bytes().splitlines():
        with contextlib.suppress(msgspec.DecodeError):
            results.append(msgspec.json.decode(line, type=Result))
    return results


def open_for_run(path, *, resume):
    """Create the journal, before any worker starts. Only a resumed run retains its contents."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.open("ab" if resume else "wb").close()


def case_of(item):
    """The node id, without the group that xdist appends."""
    return f"{item.parent.nodeid}::{item.name}"


class Recorder:
    """Appends the results of this worker."""

    def __init__(self, path):
        self._path = path
        self._has_passed = False

    def pytest_runtest_logreport(self, report):
        self._has_passed &= report.passed or (report.skipped and hasattr(report, "wasxfail"))

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item):
        self._has_passed, began = True, time.monotonic()
        outcome = yield
        if self._has_passed:
            seconds = round(time.monotonic() - began, 3)
            result = Result(case_of(item), seconds)
            with self._path.open("ab") as file:
                file.write(msgspec.json.encode(result) + b"\n")
        return outcome
