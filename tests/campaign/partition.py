"""A leader that is partitioned from its group, with real processes in network namespaces.

Each server and each client has its own namespace and address on a bridge. A partition is a pair of
blackhole routes. Nothing outside the namespaces is changed.
"""

import argparse
import contextlib
import itertools
import json
import os
import shutil
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from registry import campaign
from stage import TIDEFS, CampaignError, run, say, wait_until
from tidefs.deploy.fstest.stress.checkers.counterexample import explain
from tidefs.deploy.fstest.stress.checkers.linearizability import Operation, Verdict, check
from tidefs.deploy.fstest.stress.checkers.register import OK, UNIQUE_VALUES, Read, Write
from tidefs.tests.namespaces import Net

ROUNDS = 3
CUT_S = 6.0  # well below the session lease, so that sessions survive
REGISTER = "user.value"
PORT = 7000


class Seen(NamedTuple):
    """One call on a mount that returned."""

    value: int
    began_s: float
    ended_s: float


class World:
    """Three metaservers, a chunkserver, and two clients with a mount each."""

    metaservers = ("m1", "m2", "m3")
    clients = ("alone", "along")

    def __init__(self, directory: Path, net: Net) -> None:
        self.directory = directory
        self.net = net
        self._processes: list[subprocess.Popen[bytes]] = []

    @property
    def source(self) -> str:
        """SOURCE for the `tidefs` command."""
        return ",".join(f"{self.net.address(name)}:{PORT}" for name in self.metaservers)

    def point(self, client: str) -> Path:
        """A client's mount point."""
        return self.directory / client

    def start(self) -> None:
        """Format and start the servers, and mount."""
        for number, name in enumerate(self.metaservers, 1):
            config = self._write_config(name, number)
            run(*TIDEFS, "metaserver", "--config", config, "--format")
            self._start(name, "metaserver", config)
        self._start("c1", "chunkserver", self._write_chunkserver_config())
        wait_until(self.leader, "a metaserver leads")
        for client in self.clients:
            self.point(client).mkdir()
            mount = (*TIDEFS, "mount", self.source, self.point(client), "--mode", "uncached")
            run(*self.net.inside(client, *mount))

    def _write_config(self, name: str, number: int) -> Path:
        members = "".join(
            f'[[members]]\nserver = {other}\nhost = "{there}"\n'
            f'addresses = ["tcp:{self.net.address(there)}:{PORT}"]\n'
            for other, there in enumerate(self.metaservers, 1)
        )
        return self._write(
            name,
            f'cluster = "partition"\nserver = {number}\nhost = "{name}"\nreplicas = 1\n'
            f'data = "{self.directory}/{name}/data"\n'
            f'listen = ["tcp:{self.net.address(name)}:{PORT}"]\n{members}',
        )

    def _write_chunkserver_config(self) -> Path:
        addresses = [f"tcp:{self.net.address(name)}:{PORT}" for name in self.metaservers]
        return self._write(
            "c1",
            'cluster = "partition"\nserver = 100\nhost = "c1"\n'
            f'data = "{self.directory}/c1/data"\n'
            f'listen = ["tcp:{self.net.address("c1")}:{PORT}"]\n'
            f"metaservers = {json.dumps(addresses)}\n",
        )

    def _write(self, name: str, text: str) -> Path:
        (self.directory / name / "data").mkdir(parents=True)
        path = self.directory / name / "config.toml"
        path.write_text(text)
        return path

    def _start(self, name: str, role: str, config: Path) -> None:
        with (self.directory / name / "log").open("ab") as log:
            command = self.net.inside(name, *TIDEFS, role, "--config", config)
            self._processes.append(subprocess.Popen(command, stdout=log, stderr=log))

    def members(self) -> list[dict[str, object]]:
        """`tidefs cluster status --json`, run on the client that stays with the majority."""
        asked = (*TIDEFS, "cluster", "status", self.source, "--json")
        done = subprocess.run(
            self.net.inside("along", *asked), stdout=subprocess.PIPE, text=True, check=False
        )
        found: list[dict[str, object]] = json.loads(done.stdout or '{"members": []}')["members"]
        return found

    def leader(self) -> str:
        """The name of the leader with the highest term, or an empty string."""
        led = [member for member in self.members() if member["role"] == "leader"]
        if not led:
            return ""
        return str(self.metaservers[int(str(max(led, key=_term)["id"]), 16) - 1])

    def close(self) -> None:
        """Unmount, and stop all servers."""
        for client in self.clients:
            subprocess.run(["umount", "-f", "-l", str(self.point(client))], check=False)
        for process in self._processes:
            process.send_signal(signal.SIGTERM)
        for process in self._processes:
            process.wait()


def _term(member: dict[str, object]) -> int:
    return int(str(member["term"]))


class Client(threading.Thread):
    """Repeats one call on a mount, and records each result with its times."""

    def __init__(self, work: Callable[[int], int], stop: threading.Event) -> None:
        super().__init__()
        self.seen: list[Seen] = []
        self.failure = ""
        self._work = work
        self._stop_asked = stop

    def run(self) -> None:
        for number in itertools.count(1):
            if self._stop_asked.wait(0.02):
                return
            began_s = time.monotonic()
            try:
                value = self._work(number)
            except OSError as error:
                self.failure = f"{error}"
                return
            self.seen.append(Seen(value, began_s, time.monotonic()))


@contextlib.contextmanager
def world() -> Iterator[World]:
    """Start servers and mounts, and always remove them on exit."""
    directory = Path(tempfile.mkdtemp(prefix="tidefs-partition."))
    with Net([*World.metaservers, "c1", *World.clients]) as net:
        made = World(directory, net)
        try:
            made.start()
            yield made
        finally:
            made.close()
    shutil.rmtree(directory, ignore_errors=True)


@campaign
def cut_off(_options: argparse.Namespace) -> None:
    """The leader is partitioned with one client, which sees no stale read and loses no acknowledged
    change; afterwards all members agree."""
    with world() as cluster:
        for number in range(1, ROUNDS + 1):
            _one_cut(cluster, number)
        say(
            run(
                *cluster.net.inside("along", *TIDEFS, "cluster", "status", cluster.source),
                "--verify",
            )
        )


def _one_cut(cluster: World, number: int) -> None:
    alone, along = (cluster.point(client) / f"round-{number}" for client in cluster.clients)
    along.mkdir()
    register = along / "register"
    register.touch()
    os.setxattr(register, REGISTER, b"0")

    def write(value: int) -> int:
        os.setxattr(register, REGISTER, str(value).encode())
        return value

    def read(_: int) -> int:
        return int(os.getxattr(alone / "register", REGISTER))

    def make(value: int) -> int:
        os.mkdir(alone / f"made-{value}")
        return value

    stop = threading.Event()
    writer, reader, maker = (Client(work, stop) for work in (write, read, make))
    for client in (writer, reader, maker):
        client.start()
    try:
        wait_until(lambda: min(len(c.seen) for c in (writer, reader, maker)) > 20, "all work")
        leader = cluster.leader()
        others = [name for name in cluster.metaservers if name != leader]
        cuts = [(leader, "along"), *((leader, name) for name in others)]
        cuts += [("alone", name) for name in others]
        cut_s = time.monotonic()
        for one, other in cuts:
            cluster.net.cut(one, other)
        wait_until(lambda: time.monotonic() > cut_s + CUT_S, "the partition period ends")
        healed_s = time.monotonic()
        for one, other in cuts:
            cluster.net.heal(one, other)
        before = len(reader.seen), len(maker.seen)
        wait_until(
            lambda: len(reader.seen) > before[0] + 20 and len(maker.seen) > before[1] + 20,
            "the partitioned client resumes",
        )
    finally:
        stop.set()
        for client in (writer, reader, maker):
            client.join()
    for client in (writer, reader, maker):
        if client.failure:
            raise CampaignError(f"round {number}: an application saw {client.failure}")
    _check_register(number, writer.seen, reader.seen)
    made = {int(name.partition("-")[2]) for name in os.listdir(along) if name.startswith("made-")}
    undone = [seen.value for seen in maker.seen if seen.value not in made]
    if undone:
        raise CampaignError(f"round {number}: acknowledged and undone: {undone}")
    during = [s for s in writer.seen if cut_s + 2 < s.ended_s < healed_s]
    if not during:
        raise CampaignError(f"round {number}: the majority made no progress without {leader}")
    silent = [s for s in reader.seen if cut_s < s.ended_s < healed_s]
    say(
        f"round {number}: {leader} was partitioned for {CUT_S:.0f} s; {len(reader.seen)} reads,"
        f" none stale ({len(silent)} of them during the partition, the last after"
        f" {max((s.ended_s - cut_s for s in silent), default=0.0):.2f} s);"
        f" {len(maker.seen)} changes acknowledged, none undone; meanwhile the majority committed"
        f" {len(during)} changes"
    )


def _check_register(number: int, writes: list[Seen], reads: list[Seen]) -> None:
    history = [Operation("along", Write(REGISTER, 0), 0, 1e-9, OK)]
    history += [Operation("along", Write(REGISTER, value), *times, OK) for value, *times in writes]
    history += [Operation("alone", Read(REGISTER), *times, value) for value, *times in reads]
    verdict = check(history, UNIQUE_VALUES)
    if verdict is not Verdict.OK:
        raise CampaignError(f"round {number}: {verdict.value}\n{explain(history, UNIQUE_VALUES)}")
