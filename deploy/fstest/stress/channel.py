"""A worker process's end of its connection to the command: standard input and output."""

import os
import sys
import threading
from typing import NoReturn

import msgspec
from msgspec.structs import replace

from .messages import Checked, Message
from .model import Check, Setting, Step

_lock = threading.Lock()


def receive() -> bytes:
    """Return the next line. Ends the process if the command has ended."""
    line = sys.stdin.buffer.readline()
    if not line:
        os._exit(1)
    return line.rstrip(b"\n")


def receive_setting() -> Setting:
    """Return the first line."""
    return msgspec.json.decode(receive(), type=Setting)


def send(message: Message) -> None:
    """Send a message. Thread-safe."""
    line = msgspec.json.encode(message) + b"\n"
    with _lock:
        sys.stdout.buffer.write(line)
        sys.stdout.buffer.flush()


def conclude(checks: list[Check]) -> NoReturn:
    """Send the results, and end the process without waiting for threads that a mount blocks."""
    send(Checked([_as_text(check) for check in checks]))
    os._exit(0)


def _as_text(check: Check) -> Check:
    steps = tuple(map(printable, check.steps))
    paths = tuple(map(encodable, check.paths))
    excuses = tuple(
        replace(usage, first=replace(usage.first, file=encodable(usage.first.file)))
        for usage in check.excuses
    )
    return replace(check, detail=encodable(check.detail), steps=steps, paths=paths, excuses=excuses)


def printable(step: Step) -> Step:
    """Return a copy in which bytes of file names that are not UTF-8 are escaped."""
    return replace(step, what=encodable(step.what), result=encodable(step.result))


def encodable(text: str) -> str:
    """Escape the bytes of file names that are not UTF-8."""
    return text.encode(errors="backslashreplace").decode()
