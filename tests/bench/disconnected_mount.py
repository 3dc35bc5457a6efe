"""A mount that counts its network traffic, for benchmarks of offline work.

Run as a program, this module is the client process of such a mount.
"""

import argparse
import json
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import datetime
from pathlib import Path
from typing import Any

from tidefs.client.coda.disconnected import offline_log
from tidefs.client.fuse import mountinfo
from tidefs.deploy.cli import main as tidefs
from tidefs.fs.ports.network_real import RealStream

TIDEFS = [sys.executable, "-m", "tidefs.deploy"]
MOUNT_TIMEOUT_S = 60
STATE_TIMEOUT_S = 300


def run(*words: str | Path, **options: Any) -> str:
    """The output of a program that must succeed."""
    done = subprocess.run(words, capture_output=True, text=True, check=False, **options)
    if done.returncode:
        raise SystemExit(f"{words[0]} {words[1:4]} ended with {done.returncode}: {done.stderr}")
    return done.stdout


def run_json(*words: str | Path) -> Any:
    """The JSON output of a ``tidefs`` command."""
    return json.loads(run(*TIDEFS, *words, "--json"))


def unpack(archive: Path, directory: Path) -> None:
    """Extract the Python files of an archive."""
    run("tar", "-xf", archive, "-C", directory, "--wildcards", "*.py")


class Mount:
    """A mount and its traffic counters."""

    def __init__(self, directory: Path) -> None:
        self.point = directory / "point"
        self._counts = directory / "counts"
        self._log = directory / "log"

    @property
    def bytes(self) -> int:
        """Bytes sent and received."""
        return int.from_bytes(self._counts.read_bytes(), "little")

    @property
    def round_trips(self) -> int:
        """Requests to servers."""
        return sum(run_json("stats", self.point)["round_trips"].values())

    def wait_for(self, state: str) -> None:
        """Return when the connection is in this state."""
        until = time.monotonic() + STATE_TIMEOUT_S
        while (found := run_json("stats", self.point)["connection"]["state"]) != state:
            if time.monotonic() > until:
                raise SystemExit(f"{self.point} is {found}, not {state}")
            threading.Event().wait(0.1)

    def disconnect(self) -> Any:
        """Disconnect, and return the status."""
        return run_json("disconnect", self.point)

    def reconnect(self) -> float:
        """Reconnect and wait for reintegration; return its duration in seconds."""
        known = len(self._log.read_text())
        told = run_json("reconnect", self.point)
        if told["new_conflicts"]:
            raise SystemExit(f"unexpected conflicts: {told['new_conflicts'][:3]}")
        lines = self._log.read_text()[known:].splitlines()
        began, ended = (
            max((_time_of(line) for line in lines if text in line), default=0.0)
            for text in ("reintegrating, was", "connected, was reintegrating")
        )
        return max(0.0, ended - began)


def _time_of(line: str) -> float:
    """When a line was logged, in seconds."""
    return datetime.fromisoformat(line[:23]).timestamp()


@contextmanager
def mounted(
    source: str | Path,
    directory: Path,
    mode: str = "coda",
    *,
    optimises: bool = True,
    inside: Sequence[str] = (),
) -> Iterator[Mount]:
    """Mount on ``directory/point``. ``inside`` is the command prefix that selects the machine."""
    point, counts = directory / "point", directory / "counts"
    point.mkdir(parents=True)
    environment = {**os.environ, "XDG_CACHE_HOME": str(directory / "cache")}
    words = [*([] if optimises else ["--whole-log"]), counts]
    mount = ["mount", "--foreground", "--mode", mode, source, point]
    command = [*inside, sys.executable, __file__, *words, "--", *mount]
    log = (directory / "log").open("w")
    process = subprocess.Popen(list(map(str, command)), env=environment, stderr=log, stdout=log)
    try:
        until = time.monotonic() + MOUNT_TIMEOUT_S
        while mountinfo.mount_at(str(point)) is None:
            if process.poll() is not None or time.monotonic() > until:
                raise SystemExit(f"no mount: {(directory / 'log').read_text()[-2000:]}")
            with suppress(subprocess.TimeoutExpired):
                process.wait(0.05)
        yield Mount(directory)
    finally:
        subprocess.run([*TIDEFS, "umount", point], check=False, capture_output=True)
        process.wait(timeout=MOUNT_TIMEOUT_S)


# --- the process of the mount ---------------------------------------------------------------------


def serve(counts: Path, *, optimises: bool, words: list[str]) -> None:
    """Run a mount in this process, and write its traffic in bytes to the file ``counts``."""
    defaults = offline_log.OfflineLog.__init__.__kwdefaults__
    defaults["optimises"] = optimises
    descriptor = os.open(counts, os.O_CREAT | os.O_RDWR)
    total = 0

    def counting(method: Callable[..., int | None]) -> Callable[..., int | None]:
        def counted(self: RealStream, data: Any) -> int | None:
            nonlocal total
            done = method(self, data)
            if done:
                total += done
                os.pwrite(descriptor, total.to_bytes(8, "little"), 0)
            return done

        return counted

    for name in ("receive_nowait", "send_nowait"):
        setattr(RealStream, name, counting(getattr(RealStream, name)))
    sys.argv = ["tidefs", *words]
    tidefs()


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("counts", type=Path)
    parser.add_argument("--whole-log", action="store_true")
    parser.add_argument("words", nargs="*")
    asked = parser.parse_args()
    serve(asked.counts, optimises=not asked.whole_log, words=asked.words)


if __name__ == "__main__":
    main()
