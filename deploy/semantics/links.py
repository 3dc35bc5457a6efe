"""Disconnects and reconnects a mount with the ordinary ``tidefs`` commands."""

import subprocess
from pathlib import Path

from ..admin.own_commands import command, failure_of


class MountLink:
    """Implements ``Link`` for the mount on ``point``. The methods raise Failure if the command
    fails."""

    def __init__(self, point: Path) -> None:
        self._point = str(point)

    def cut(self, *, weak: bool) -> None:
        """``tidefs disconnect``."""
        self._run("disconnect", self._point, *(["--weak"] if weak else []))

    def join(self) -> None:
        """``tidefs reconnect``."""
        self._run("reconnect", self._point)

    def _run(self, *arguments: str) -> None:
        done = subprocess.run(
            command(*arguments),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode != 0:
            raise failure_of(done.returncode, done.stderr)
