"""Reconnection after a partition, with many cached files.

Three mounts cache the same number of files each. Each mount runs in its own network namespace,
whose packets to the servers are then dropped. During the partition nothing changes for the first
mount, the second changes some files locally, and another mount changes files that the third has
cached. After the partition heals, each mount stats and reads all its files.
"""

import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tidefs.tests.bench.disconnected_mount import TIDEFS, Mount, mounted, run
from tidefs.tests.namespaces import Net

HEADINGS = "changed while offline", "reconnect", "stat all files", "read all files"
PER_DIRECTORY = 100
CHANGED = 100
PORT = 7000
OLD, NEW = b"x" * 1_000, b"y" * 1_000
CHANGES = {"still": "nothing", "here": f"{CHANGED} local files", "there": f"{CHANGED} remote files"}
"""The changes during each machine's partition."""


@contextmanager
def servers(directory: Path, net: Net) -> Iterator[str]:
    """Run a metaserver and three chunkservers on "home"; yield the metaserver's address."""
    addresses = [f"{net.address('home')}:{PORT + number}" for number in range(4)]
    processes = []
    try:
        for number, address in enumerate(addresses, 1):
            place = directory / f"server{number}"
            (place / "data").mkdir(parents=True)
            role = "metaserver" if number == 1 else "chunkserver"
            more = "replicas = 3" if number == 1 else f'metaservers = ["tcp:{addresses[0]}"]'
            (place / "config.toml").write_text(
                f'cluster = "absence"\nserver = {number}\nhost = "host{number}"\n'
                f'data = "{place}/data"\nlisten = ["tcp:{address}"]\n{more}\n'
            )
            command = [*TIDEFS, role, "--config", str(place / "config.toml")]
            if role == "metaserver":
                run(*command, "--format")
            with (place / "log").open("wb") as log:
                inside = net.inside("home", *command)
                processes.append(subprocess.Popen(inside, stdout=log, stderr=log))
        yield addresses[0]
    finally:
        for process in processes:
            process.terminate()
            process.wait()


class Tree:
    """The files of one mount."""

    def __init__(self, top: Path, count: int) -> None:
        self.top = top
        self._directories = [top / f"d{directory}" for directory in range(count // PER_DIRECTORY)]
        self._files = [
            directory / str(file)
            for file in range(PER_DIRECTORY)
            for directory in self._directories
        ]

    def fill(self) -> None:
        """Create the files."""
        for directory in self._directories:
            directory.mkdir(parents=True)
        for path in sorted(self._files):
            path.write_bytes(OLD)

    def change(self) -> None:
        """Change some files, in as many directories as possible."""
        for path in self._files[:CHANGED]:
            path.write_bytes(NEW)

    def is_changed(self) -> bool:
        """Whether the changes are visible."""
        return all(path.read_bytes() == NEW for path in self._files[:CHANGED])

    def look(self) -> None:
        """Stat all files, as ``find -size`` does."""
        for path in self.top.rglob("*"):
            if path.is_file() and path.stat().st_size != len(OLD):
                raise SystemExit(f"{path} has a wrong size")

    def read(self, changed: int) -> None:
        """Read all files, and check that ``changed`` of them have the new contents."""
        found = [path.read_bytes() for path in self._files]
        if (found.count(NEW), found.count(OLD)) != (changed, len(found) - changed):
            raise SystemExit(f"{self.top}: {found.count(NEW)} of {len(found)} files are changed")


def come_back(mount: Mount, tree: Tree, net: Net, machine: str) -> Iterator[str]:
    """Yield the round trips and KiB since the partition healed, after each step."""
    mount.wait_for("disconnected")
    bytes_before, trips_before = mount.bytes, mount.round_trips
    net.heal(machine, "home")
    changed = 0 if machine == "still" else CHANGED
    for step in (lambda: mount.wait_for("connected"), tree.look, lambda: tree.read(changed)):
        step()
        kib = (mount.bytes - bytes_before) / 1024
        yield f"{mount.round_trips - trips_before:,}, {kib:,.0f} KiB"


def rows(directory: Path, count: int, away_s: float) -> Iterator[list[str]]:
    """Yield the table rows. Each mount has ``count`` files and is partitioned for ``away_s``."""
    with ExitStack() as stack:
        net = stack.enter_context(Net(["home", *CHANGES]))
        source = stack.enter_context(servers(directory, net))
        home = net.inside("home")
        other = stack.enter_context(mounted(source, directory / "other", "strict", inside=home))

        def leave(machine: str) -> tuple[Mount, float]:
            """Populate and partition a mount; return the mount and the start time of the
            partition."""
            inside = net.inside(machine)
            mount = stack.enter_context(mounted(source, directory / machine, inside=inside))
            tree = Tree(mount.point / machine, count)
            tree.top.mkdir()
            mount.disconnect()  # creating files is faster offline
            tree.fill()
            mount.reconnect()
            tree.look()
            net.cut(machine, "home")
            left_s = time.monotonic()
            mount.wait_for("disconnected")
            return mount, left_s

        with ThreadPoolExecutor() as pool:
            away = dict(zip(CHANGES, pool.map(leave, CHANGES), strict=True))
        Tree(away["here"][0].point / "here", count).change()
        Tree(other.point / "there", count).change()
        for machine, (mount, left_s) in away.items():
            threading.Event().wait(max(0.0, left_s + away_s - time.monotonic()))
            tree = Tree(mount.point / machine, count)
            yield [CHANGES[machine], *come_back(mount, tree, net, machine)]
        if not Tree(other.point / "here", count).is_changed():
            raise SystemExit("the servers do not have the local changes")
