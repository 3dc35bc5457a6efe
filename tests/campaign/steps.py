"""The steps that campaigns share: running programs and `tidefs stress`, waiting, and reporting.

A campaign acts as a user: through the `tidefs` command, on a real mount, with real programs. It
needs root, /dev/fuse, and the programs that it runs.
"""

import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from tidefs.tests import waiting
from tidefs.tests.live_cluster import TIDEFS, LiveCluster

POLL_S = 0.05


class CampaignError(Exception):
    """A guarantee was violated."""


def say(text: str) -> None:
    """Print a progress line with a timestamp."""
    sys.stdout.write(f"{time.strftime('%H:%M:%S')} {text}\n")
    sys.stdout.flush()


def run(
    *command: str | Path,
    cwd: Path | None = None,
    env: dict[str, str] | None = None,
    quiet: bool = True,
    timeout_s: float = 900,
) -> str:
    """Run a program and return its output. Raises CampaignError with the output on failure."""
    done = subprocess.run(
        [str(part) for part in command],
        cwd=cwd,
        env=env,
        stdout=subprocess.PIPE if quiet else None,
        stderr=subprocess.STDOUT if quiet else None,
        text=True,
        errors="replace",
        timeout=timeout_s,
        check=False,
    )
    if done.returncode != 0:
        raise CampaignError(f"{command} -> {done.returncode}:\n{(done.stdout or '')[-3000:]}")
    return done.stdout or ""


def stress(mode: str, *arguments: str) -> None:
    """Run `tidefs stress` on a temporary cluster, and show its output. ``mode`` may be empty."""
    run(*TIDEFS, "stress", *arguments, *["--mode", mode] * bool(mode), quiet=False, timeout_s=3600)


def check_status(cluster: LiveCluster) -> None:
    """Raise CampaignError if `tidefs status` reports a problem."""
    if problems := cluster.status()["problems"]:
        raise CampaignError(f"status reports: {problems}")


def wait_until(condition: Callable[[], object], what: str, timeout_s: float = 60) -> None:
    """Poll a condition until it holds. Raises CampaignError after the timeout."""
    end = time.monotonic() + timeout_s

    def holds() -> bool:
        if condition():
            return True
        if time.monotonic() > end:
            raise CampaignError(f"timed out after {timeout_s} s waiting until: {what}")
        return False

    waiting.wait_until(holds, POLL_S)
