"""``supervisor.json``: the state that the supervisor publishes for other commands.

The file is rewritten at each change, and removed when the supervisor stops. If the supervisor is
killed, the file names a dead process, and the next supervisor takes over its failure counts.
"""

from contextlib import suppress
from pathlib import Path

import msgspec

from ...client.mount.status_file import began
from ...fs.messages.health import WARNING, Alert

STATE_FILE = "supervisor.json"
CRASH_LOOP_FAILURES = 3


class Failures(msgspec.Struct, frozen=True):
    """The consecutive crashes and failed starts of one server, and the cause of the last one."""

    count: int
    cause: str


class SupervisorState(msgspec.Struct, frozen=True):
    """``began``: the start of the process in clock ticks since the boot. ``failures``: by name."""

    pid: int
    began: int
    failures: dict[str, Failures]


def write_state(directory: Path, state: SupervisorState) -> None:
    """Replace the file; may raise OSError. It is not synced, because a reboot invalidates its
    content."""
    new = directory / f"{STATE_FILE}.new"
    new.write_bytes(msgspec.json.encode(state))
    new.rename(directory / STATE_FILE)


def remove_state(directory: Path) -> None:
    """Remove the file, if possible."""
    with suppress(OSError):
        (directory / STATE_FILE).unlink()


def last_state(directory: Path) -> SupervisorState | None:
    """The content of the file, even if its supervisor was killed."""
    try:
        return msgspec.json.decode((directory / STATE_FILE).read_bytes(), type=SupervisorState)
    except (OSError, msgspec.DecodeError):
        return None


def supervisor_of(directory: Path) -> SupervisorState | None:
    """The state of the running supervisor; None: the directory has no supervisor."""
    state = last_state(directory)
    return state if state is not None and began(state.pid) == state.began else None


def crash_loops(directory: Path) -> list[Alert]:
    """Return one alert for each server that fails repeatedly."""
    state = supervisor_of(directory)
    return [
        Alert(
            "SERVER_CRASH_LOOP",
            WARNING,
            f"{name} is in a crash loop, with {failures.count} failures in a row"
            f" ({failures.cause})",
            "remove the cause; the supervisor keeps restarting the server",
        )
        for name, failures in ({} if state is None else state.failures).items()
        if failures.count >= CRASH_LOOP_FAILURES
    ]
