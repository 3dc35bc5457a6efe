"""The progress of a transfer on a terminal."""

import errno
import sys
from types import SimpleNamespace

import click
import pytest
from tidefs.deploy.cli.files import file_command
from tidefs.deploy.terminal.console import ERASE_LINE
from tidefs.fs.limits import MIB


@pytest.fixture
def transfer(monkeypatch, capsys):
    """Runs the transfer of one file, with 1 MiB at each of the times, and returns the lines."""

    def run(name, size, times_ms, *, is_terminal=True):
        monkeypatch.setattr(sys.stderr, "isatty", lambda: is_terminal)
        now_ms = 0
        clock = SimpleNamespace(monotonic_ns=lambda: now_ms * 10**6)
        monkeypatch.setattr(file_command, "RealClock", lambda: clock)
        progress = file_command.TransferProgress()
        progress.enable()
        progress.begin(name, size)
        for time_ms in times_ms:
            now_ms = time_ms
            progress.advance(MIB)
        progress.end()
        progress.erase()
        assert (progress.files, progress.bytes) == (1, len(times_ms) * MIB)
        return capsys.readouterr().err.split(ERASE_LINE)

    return run


def test_a_short_transfer_and_a_log_show_nothing(transfer):
    assert transfer("file", 2 * MIB, [500, 999]) == [""]
    assert transfer("file", 2 * MIB, [1000, 2000], is_terminal=False) == [""]


def test_the_line_appears_after_a_second_and_is_erased(transfer):
    assert transfer("directory/{file}", 10 * MIB, [500, 1000, 1050, 2000]) == [
        "",
        " 20%, 00:04 left, 2 MiB of 10 MiB, 2 MiB/s  {file}",
        " 40%, 00:03 left, 4 MiB of 10 MiB, 2 MiB/s  {file}",
        "",
    ]


def test_the_size_may_be_unknown_or_too_small(transfer):
    assert transfer("-", 0, [1000])[1] == "1 MiB, 1 MiB/s  -"
    assert transfer("grows", 1, [1000])[1].startswith("100%, 00:00 left")


def test_wide_characters_do_not_wrap_the_line(transfer):
    line = transfer("潮" * 80, MIB, [1000])[1]
    assert len(line) + line.count("潮") in (78, 79)


def test_a_transfer_outlives_its_terminal(transfer, monkeypatch):
    def fail(*_, **__):
        raise OSError(errno.EIO, "hung up")

    monkeypatch.setattr(click, "echo", fail)
    assert transfer("file", 2 * MIB, [1000, 2000]) == [""]
