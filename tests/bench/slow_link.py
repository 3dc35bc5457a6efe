"""Transfers of a real coda mount over a shaped link. Needs root, ip(8), tc(8) and nft(8).

    python tests/bench/slow_link.py [--only cuts,close,remount,fetch,fast] [--limited]

The cluster and the mount run in two network namespaces of their own, joined by a veth pair.
"""

import argparse
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

MIB = 1 << 20
SIZE = 4 * MIB
AWAY_S = 20
"""Longer than the session lease."""
TIMEOUT_S = 180
TIDEFS = Path(sys.executable).with_name("tidefs")
SERVER, LAPTOP = "10.77.0.1", "10.77.0.2"
OWN_HOST_NAME = ("unshare", "-u", "sh", "-c", 'hostname laptop; exec "$@"', "-")
"""With the servers' host name, the mount would use their Unix sockets."""
BLACK_HOLE = "add table inet cut;" + "".join(
    f" add chain inet cut {hook}s {{ type filter hook {hook} priority 0; policy drop; }};"
    for hook in ("input", "output")
)


def run(*command: object) -> str:
    done = subprocess.run([*map(str, command)], capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"{command}: {done.stderr}")
    return done.stdout


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"no progress within {TIMEOUT_S} s")
        time.sleep(0.05)


def seconds(work: Callable[[], object]) -> float:
    began = time.monotonic()
    work()
    return time.monotonic() - began


class Site:
    """A cluster with a strict mount, ``office``, and a coda mount across the link, ``laptop``."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.office, self.laptop = directory / "office", directory / "laptop"
        self.near, self.far = f"tidefs-laptop-{os.getpid()}", f"tidefs-office-{os.getpid()}"
        self._token = ""

    def here(self, *command: object) -> str:
        return run("nsenter", f"--net=/run/netns/{self.near}", *command)

    def there(self, *command: object) -> str:
        return run("nsenter", f"--net=/run/netns/{self.far}", *command)

    def start(self, *, limited: bool) -> None:
        for namespace in (self.near, self.far):
            run("ip", "netns", "add", namespace)
        self.here(*f"ip link add wire type veth peer name wire netns {self.far}".split())
        for side, address in ((self.here, LAPTOP), (self.there, SERVER)):
            side("ip", "address", "add", f"{address}/24", "dev", "wire")
            for device in ("lo", "wire"):
                side("ip", "link", "set", device, "up")
        cluster = self.directory / "cluster"
        sizes = ("--metaservers", 1, "--chunkservers", 1)
        self.there(TIDEFS, "up", cluster, *sizes, "--address", SERVER)
        for point in (self.office, self.laptop):
            point.mkdir()
        self.there(TIDEFS, "mount", cluster, self.office)
        limits = ("--user", "root") if limited else ("--trusted",)
        added = self.there(TIDEFS, "access", "add", cluster, "laptop", *limits)
        self._token = re.findall(rf"\S+@{SERVER}\S*", added)[0]
        self.mount()

    def mount(self) -> None:
        self.here(*OWN_HOST_NAME, TIDEFS, "mount", "--mode", "coda", self._token, self.laptop)
        self._token = self._token.partition("@")[2]  # the machine is enrolled now
        os.listdir(self.laptop)

    def stop(self) -> None:
        for point in (self.laptop, self.office):
            with suppress(subprocess.TimeoutExpired):
                subprocess.run([TIDEFS, "umount", point], timeout=20, check=False)
        for namespace in (self.near, self.far):
            for pid in run("ip", "netns", "pids", namespace).split():
                with suppress(ProcessLookupError):
                    os.kill(int(pid), signal.SIGKILL)
            run("ip", "netns", "delete", namespace)

    @contextmanager
    def shaped(self, queue: str = "50ms") -> Iterator[None]:
        """Limit the link to 1 Mbit/s in each direction."""
        for side in (self.here, self.there):
            side(*f"tc qdisc add dev wire root tbf rate 1mbit burst 16k latency {queue}".split())
        yield
        for side in (self.here, self.there):
            side("tc", "qdisc", "delete", "dev", "wire", "root")

    def counter(self, *, sent: bool = True) -> Callable[[], float]:
        """Return a function that reports the MiB transferred since this call."""

        def total() -> int:
            fields = self.here("cat", "/proc/net/dev").partition("wire:")[2].split()
            return int(fields[8 if sent else 0])

        before = total()
        return lambda: (total() - before) / MIB

    def link_down(self) -> None:
        self.here("ip", "link", "set", "wire", "down")
        time.sleep(AWAY_S)
        self.here("ip", "link", "set", "wire", "up")

    def black_hole(self) -> None:
        self.here("nft", BLACK_HOLE)
        time.sleep(AWAY_S)
        self.here("nft", "delete table inet cut")

    def write_offline(self, name: str, content: bytes) -> None:
        run(TIDEFS, "disconnect", self.laptop)
        (self.laptop / name).write_bytes(content)
        with suppress(subprocess.TimeoutExpired):  # the upload continues
            subprocess.run([TIDEFS, "reconnect", self.laptop], timeout=5, check=False)

    def arrives(self, name: str, content: bytes) -> None:
        path = self.office / name
        until(lambda: path.exists() and path.stat().st_size == len(content))
        assert path.read_bytes() == content
        self.connects()

    def connects(self) -> None:
        until(lambda: b'"connected"' in os.getxattr(self.laptop, "user.tidefs.stats"))


def cuts(site: Site) -> str:
    content, sent = os.urandom(SIZE), site.counter()
    with site.shaped():
        site.write_offline("cuts", content)
        until(lambda: sent() > 1.5)
        site.link_down()
        until(lambda: sent() > 3.3)
        site.black_hole()
        site.arrives("cuts", content)
    return f"4 MiB, link cut twice: {sent():.2f} MiB sent"


def close(site: Site) -> str:
    content, path = os.urandom(SIZE), site.laptop / "close"
    path.write_bytes(b"old")
    site.arrives("close", b"old")
    sent = site.counter()
    with site.shaped(queue="10s"):
        took_s = seconds(lambda: path.write_bytes(content))
        site.arrives("close", content)
    return f"4 MiB while connected, 10 s queue: close in {took_s:.1f} s, {sent():.2f} MiB sent"


def remount(site: Site) -> str:
    content, sent = os.urandom(SIZE), site.counter()
    with site.shaped():
        site.write_offline("remount", content)
        until(lambda: sent() > 2.5)
        took_s = seconds(lambda: run(TIDEFS, "umount", site.laptop))
        site.mount()
        site.arrives("remount", content)
    return f"4 MiB, remounted during the upload: umount in {took_s:.1f} s, {sent():.2f} MiB sent"


def fetch(site: Site) -> str:
    content, received = os.urandom(SIZE), site.counter(sent=False)
    (site.office / "fetch").write_bytes(content)
    with site.shaped(), subprocess.Popen(["cksum", site.laptop / "fetch"]):
        until(lambda: received() > 2.5)
        site.link_down()
        site.connects()
        assert (site.laptop / "fetch").read_bytes() == content
    return f"4 MiB fetched, link cut once: {received():.2f} MiB received"


def fast(site: Site) -> str:
    """The best of three runs on the unshaped link, for comparison with another release."""
    content = os.urandom(64 * MIB)
    times: dict[str, list[float]] = {"close": [], "fetch": [], "reconnect": []}
    for number in range(3):
        there, here = site.office / f"theirs{number}", site.laptop / f"theirs{number}"
        there.write_bytes(content)
        times["fetch"].append(seconds(here.read_bytes))
        times["close"].append(seconds(lambda here=here: here.write_bytes(content[::-1])))
        run(TIDEFS, "disconnect", site.laptop)
        (site.laptop / f"ours{number}").write_bytes(content)
        times["reconnect"].append(seconds(lambda: run(TIDEFS, "reconnect", site.laptop)))
    return "64 MiB unshaped: " + ", ".join(f"{name} {min(s):.2f} s" for name, s in times.items())


SCENARIOS = {scenario.__name__: scenario for scenario in (cuts, close, remount, fetch, fast)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default=",".join(SCENARIOS))
    parser.add_argument("--limited", action="store_true", help="limit the mount to one user")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        os.environ.update(
            XDG_CONFIG_HOME=f"{directory}/config",
            XDG_CACHE_HOME=f"{directory}/cache",
            XDG_STATE_HOME=f"{directory}/state",
        )
        site = Site(Path(directory))
        try:
            site.start(limited=arguments.limited)
            for name in arguments.only.split(","):
                sys.stdout.write(f"{SCENARIOS[name](site)}\n")
                sys.stdout.flush()
        finally:
            site.stop()


if __name__ == "__main__":
    main()
