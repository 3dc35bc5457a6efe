"""What an open dashboard costs the leader, and how soon it shows a failed leader.

    python tests/bench/dashboard.py [--seconds 15] [--clients 10] [--rate 0] [--locks 2000]
        [--volumes 200] [--failures 3]

Starts its own cluster (three metaservers, three chunkservers) and Chromium. The leader's share of a
CPU is measured without a tab, and with each page open. Meanwhile, ``--clients`` connections are
open, and one of them sends ``--rate`` lookups per second. Then the leader is killed, and paused.
"""

import argparse
import os
import signal
import sys
import tempfile
import threading
import time
from contextlib import ExitStack
from pathlib import Path

import tidefs
from tidefs import admin
from tidefs.tests.conftest import LiveCluster, Stage
from tidefs.tests.deploy.dashboard.browsing import chromium, tab
from tidefs.tests.deploy.dashboard.running import Dashboard

SETTLE_S = 4
POLL_S = 0.05


def write(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def percent_of_cpu(pid: int, seconds: float) -> float:
    clock = ~pid << 3 | 2  # clock_getcpuclockid(3)
    time.sleep(SETTLE_S)
    before_s = time.clock_gettime(clock)
    time.sleep(seconds)
    return 100 * (time.clock_gettime(clock) - before_s) / seconds


def look_up(fs, rate: int, stop: threading.Event) -> None:
    due_s = time.monotonic()
    while rate and not stop.wait(max(0, due_s - time.monotonic())):
        fs.stat("file")
        due_s += 1 / rate


def costs(cluster: LiveCluster, browser, url: str, options: argparse.Namespace) -> None:
    with ExitStack() as stack:
        connections = [
            stack.enter_context(tidefs.connect(cluster.directory, mode="uncached"))
            for _ in range(options.clients)
        ]
        for fs in connections:
            fs.put("file", b"")
        for number in range(options.locks):
            stack.enter_context(fs.lock(f"lock-{number % 100}", byte_range=(number, 1)))
        with admin.connect(cluster.directory) as connection:
            for number in range(options.volumes):
                connection.create_volume(f"volume-{number}")
        stop = threading.Event()
        load = threading.Thread(target=look_up, args=(connections[0], options.rate, stop))
        load.start()
        stack.callback(load.join)
        stack.callback(stop.set)
        leader = cluster.leader()
        without = percent_of_cpu(leader, options.seconds)
        write(f"no tab     the leader uses {without:.2f} % of a CPU")
        for name in ("volumes", "clients", "locks", "overview"):  # the charts leave a cost for 30 s
            with tab(browser, f"{url}#/{name}") as page:
                page.locator("tbody tr").first.wait_for()
                write(f"{name:10} {percent_of_cpu(leader, options.seconds) - without:+.2f} %")


def delays(cluster: LiveCluster, page, number: signal.Signals, rounds: int) -> None:
    def wait_for(*, healthy: bool) -> None:
        while (page.locator("#health").inner_text() == "Healthy") != healthy:
            time.sleep(POLL_S)

    found = []
    for _ in range(rounds):
        wait_for(healthy=True)
        leader, began_s = cluster.leader(), time.monotonic()
        os.kill(leader, number)
        wait_for(healthy=False)
        found.append(f"{time.monotonic() - began_s:.1f} s")
        if number == signal.SIGSTOP:
            os.kill(leader, signal.SIGCONT)
        cluster.up()
    write(f"{number.name} to the leader is shown after {', '.join(found)}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    defaults = {"seconds": 15, "clients": 10, "rate": 0, "locks": 2000, "volumes": 200}
    for name, default in (defaults | {"failures": 3}).items():
        parser.add_argument(f"--{name}", type=int, default=default)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        stage = Stage(Path(directory))
        stack.callback(stage.close)
        cluster = LiveCluster(stage.directory / "cluster").start(3, 3, 3)
        url = stack.enter_context(Dashboard(cluster.directory)).url
        browser = stack.enter_context(chromium())
        costs(cluster, browser, url, options)
        with tab(browser, url) as page:
            for number in (signal.SIGKILL, signal.SIGSTOP):
                delays(cluster, page, number, options.failures)


if __name__ == "__main__":
    main()
