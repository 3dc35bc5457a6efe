"""The delay from a change on one mount to its inotify event on another.

    python tests/bench/inotify_delay.py [--modes strict,afs,nfs] [--rounds 25] [--burst 2000]

Starts its own cluster (one metaserver, one chunkserver); needs root. Nothing is synced, so the
delay includes the write-back. It also measures the CPU share of an idle mount, which searches for
watches, and the rate of events in a burst of new directories. --no-idle omits the former, and
--burst 0 the latter.
"""

import argparse
import select
import signal
import statistics
import sys
import tempfile
import time
from pathlib import Path

from tidefs.client.fuse import mountinfo
from tidefs.client.mount import status_file
from tidefs.tests.conftest import LiveCluster, Stage
from tidefs.tests.mount.watching import Watcher, status

PAUSE_S = 0.15
IDLE_S = 5


def write(text: str) -> None:
    sys.stdout.write(text)
    sys.stdout.flush()


def delay_s(watcher: Watcher, event: str) -> float:
    began_s = time.monotonic()
    while event not in watcher.read():
        if not select.select([watcher.inotify.descriptor], [], [], 30)[0]:
            raise SystemExit(f"no event {event}")
    watcher.events.clear()
    return time.monotonic() - began_s


def idle_share(point: Path) -> float:
    pid = status_file.status_of(mountinfo.mount_at(str(point))).pid
    clock = ~pid << 3 | 2  # clock_getcpuclockid(3)
    before_s = time.clock_gettime(clock)
    time.sleep(IDLE_S)
    return (time.clock_gettime(clock) - before_s) / IDLE_S


def measure(here: Path, there: Path, rounds: int, burst: int) -> str:
    old, new = there / "a", there / "b"
    changes = {
        "CREATE a": old.touch,
        "MODIFY a": lambda: old.write_text("text"),
        "MOVED_TO b": lambda: old.rename(new),
        "DELETE b": new.unlink,
    }
    delays: dict[str, list[float]] = {event: [] for event in changes}
    with Watcher() as watcher:
        watcher.add(here, "")
        watcher.take(there)
        for _ in range(rounds):
            for event, change in changes.items():
                time.sleep(PAUSE_S)
                watcher.read().clear()
                began_s = time.monotonic()
                change()
                delays[event].append(time.monotonic() - began_s + delay_s(watcher, event))
        began_s = time.monotonic()
        for number in range(burst):
            (there / f"d{number}").mkdir()
        if burst:
            delay_s(watcher, f"CREATE|ISDIR d{burst - 1}")
        rate = burst / (time.monotonic() - began_s)
    medians = "".join(f"{1000 * statistics.median(one):>9.0f}" for one in delays.values())
    longest_ms = 1000 * max(map(max, delays.values()))
    return f"{medians}{longest_ms:>9.0f}{rate:>10.0f}{status(here)['missed']:>8}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--modes", default="strict,afs,nfs")
    parser.add_argument("--rounds", type=int, default=25)
    parser.add_argument("--burst", type=int, default=2000)
    parser.add_argument("--no-idle", action="store_true")
    arguments = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # stops the cluster after timeout(1)
    with tempfile.TemporaryDirectory() as directory:
        stage = Stage(Path(directory))
        try:
            cluster = LiveCluster(stage.directory / "cluster").start()
            for value in () if arguments.no_idle else ("on", "off"):
                point = cluster.mount(value, "-o", f"inotify={value}")
                write(f"an idle mount with inotify={value}: {idle_share(point):.2%} of a CPU\n")
                cluster.umount(point)
            write("median ms  create    write   rename   delete  longest  events/s  missed\n")
            for mode in arguments.modes.split(","):
                points = [cluster.mount(f"{mode}{number}", "--mode", mode) for number in (1, 2)]
                here, there = (point / mode for point in points)
                here.mkdir()
                write(f"{mode:<8}{measure(here, there, arguments.rounds, arguments.burst)}\n")
                for point in points:
                    cluster.umount(point)
        finally:
            stage.close()


if __name__ == "__main__":
    main()
