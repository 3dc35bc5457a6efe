"""How long a busy mount waits when the leader fails: the distribution over many failures.

    python tests/bench/failover_time.py [--kills 50] [--silent]

Uses three metaservers and a real mount. One thread creates and removes a file continuously, while
another kills the leader (kill -9), and then creates and syncs a file. The outage lasts until that
fsync returns: buffered changes would hide a part of it. With --silent the leader is stopped
instead, so that its connections stay open, as when its machine loses power.
"""

import argparse
import os
import random
import signal
import statistics
import sys
import threading
import time
from pathlib import Path

from tidefs.tests.live_cluster import LiveCluster, kill_and_wait, temporary_cluster
from tidefs.tests.waiting import wait_until

SETTLE_S = 1.5


class Prober(threading.Thread):
    """Creates and removes a file continuously."""

    def __init__(self, point: Path) -> None:
        super().__init__()
        self.failure = ""
        self._path = point / "probe"
        self._stop_asked = threading.Event()

    def run(self) -> None:
        try:
            while not self._stop_asked.is_set():
                os.close(os.open(self._path, os.O_CREAT | os.O_EXCL | os.O_WRONLY))
                os.unlink(self._path)
        except OSError as error:
            self.failure = f"an application saw {error}"

    def stop(self) -> None:
        """Stop the thread and wait for it."""
        self._stop_asked.set()
        self.join()


def rest(seconds: float) -> None:
    """Sleep."""
    threading.Event().wait(seconds)


def wait_for_replay(cluster: LiveCluster) -> None:
    """Wait until the restarted member has replayed its log. If it were elected earlier, the
    outage would include the rest of its restart."""
    end = max(member["applied"] for member in cluster.members())
    wait_until(lambda: all(member["applied"] >= end for member in cluster.members()))


def measure(cluster: LiveCluster, kills: int, *, is_silent: bool) -> list[float]:
    """The gaps, in seconds."""
    point = cluster.mount()
    prober = Prober(point)
    gaps: list[float] = []
    try:
        prober.start()
        for number in range(1, kills + 1):
            pid = cluster.leader()
            rest(SETTLE_S + random.random() / 10)
            killed = time.monotonic()
            os.kill(pid, signal.SIGSTOP if is_silent else signal.SIGKILL)
            with (point / str(number)).open("xb") as file:
                os.fsync(file)
            gap = time.monotonic() - killed
            if is_silent:
                kill_and_wait(pid)
            if prober.failure:
                raise SystemExit(prober.failure)
            gaps.append(gap)
            sys.stderr.write(f"kill {number}: {gap * 1000:.0f} ms\n")
            cluster.up()
            wait_for_replay(cluster)
    finally:
        prober.stop()
    return gaps


def main() -> int:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--kills", type=int, default=50)
    parser.add_argument("--silent", action="store_true")
    options = parser.parse_args()
    with temporary_cluster(metaservers=3) as cluster:
        gaps = sorted(measure(cluster, options.kills, is_silent=options.silent))
    ms = [gap * 1000 for gap in gaps]
    sys.stdout.write(
        f"{len(ms)} kills of the leader: unavailable for {ms[0]:.0f} ms at best,"
        f" median {statistics.median(ms):.0f} ms, 90 % below {ms[int(len(ms) * 0.9)]:.0f} ms,"
        f" worst {ms[-1]:.0f} ms\n"
    )
    return 0


if __name__ == "__main__":
    sys.exit(main())
