"""`tidefs locks`: holders and waiters, by the paths of their files."""

import json
import re
import shlex
from contextlib import suppress

import pytest
import trio
from tidefs.deploy.admin.leader.rpc_client import ConnectionSettings, run_with_client
from tidefs.deploy.admin.reports.locks import lock_reports
from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import TideError
from tidefs.fs.limits import LOCK_END, NAMES_SCANNED_MAX
from tidefs.fs.messages.locks import Lock, LockKind, SetLock
from tidefs.fs.messages.meta import (
    Change,
    Commit,
    Create,
    GetReply,
    Link,
    MakeDirectory,
    OpenSession,
    Patch,
    Rename,
    Unlink,
)
from tidefs.fs.rpc.connection import Mutation
from tidefs.tests.live_cluster import LiveCluster
from tidefs.tests.metaserver.live import eventually

pytestmark = pytest.mark.timeout(400)
"""These tests start dozens of processes, and each start takes seconds on a busy machine."""

SLOTS = 32


class Session:
    """A client without a mount."""

    def __init__(self, client, addresses, host):
        self._client = client
        self._addresses = addresses
        self._host = host
        self._sequences = dict.fromkeys(range(SLOTS), 0)
        self.id = 0

    async def open(self):
        nonce = self._host.encode().ljust(16, b"-")
        opened = await self._client.call(
            self._addresses, OpenSession(nonce, self._host, 42, reclaims=True)
        )
        self.id = opened.session
        return self

    async def do(self, change, slot=0, payload=()):
        assert isinstance(change, Change)
        peer = await self._client._reach(self._addresses, 10_000)
        self._sequences[slot] += 1
        mutation = Mutation(self.id, slot, self._sequences[slot])
        return await peer.call(change, payload=payload, mutation=mutation)

    async def is_silent(self):
        """The question for a reply ends the session lease."""
        with suppress(TideError):
            return (await self._client.call(self._addresses, GetReply(self.id, 0, 99))).is_known
        return False

    async def files(self, parent, names):
        """Create many files concurrently."""

        async def some(slot):
            for name in names[slot::SLOTS]:
                await self.file(parent, name, slot)

        async with trio.open_nursery() as nursery:
            for slot in range(SLOTS):
                nursery.start_soon(some, slot)

    async def directory(self, parent, name):
        return (await self.do(MakeDirectory(parent, name, 0o755, 0, 0))).attributes.inode

    async def file(self, parent, name, slot=0):
        made = await self.do(Create(parent, name, Kind.FILE, 0o644, 0, 0, 0, True, True), slot)
        return made.attributes.inode

    async def lock(self, inode, kind, exclusive, start=0, end=LOCK_END, wait=True):
        request = SetLock(inode, kind, 5, exclusive, start, end, wait, 1234)
        return await self.do(request)


@pytest.fixture
def group(stage):
    """A cluster whose ``run(work)`` calls ``work`` with two sessions, which stay open
    afterwards."""
    cluster = LiveCluster(stage / "cluster").start(session_lease="10m")
    addresses = cluster.status()["servers"][0]["addresses"]

    def run(work):
        async def with_sessions(client):
            one = await Session(client, addresses, "alpha").open()
            two = await Session(client, addresses, "beta").open()
            return await work(one, two)

        return run_with_client(ConnectionSettings(), with_sessions)

    cluster.run = run
    return cluster


def listed(tidefs_command, cluster, *arguments):
    done = tidefs_command("locks", cluster.directory, *arguments, "--json")
    return json.loads(done.stdout)["locks"]


async def set_up(one, two):
    """Locks of both sessions on three files, of which one has two names and one has none."""
    directory = await one.directory(await one.directory(1, b"a"), "\xfcber".encode())
    many = await one.directory(1, b"many")
    await one.files(many, [b"%d" % number for number in range(NAMES_SCANNED_MAX + 1)])
    shared = await one.file(directory, b"shared")
    await one.do(Link(shared, 1, b"other name"))
    last = await one.file(many, b"last")
    unnamed = await one.file(1, b"unnamed")
    await one.lock(unnamed, LockKind.WHOLE, exclusive=True)
    await one.do(Unlink(1, b"unnamed"))
    await one.lock(shared, LockKind.RANGE, exclusive=False, start=10, end=20)
    await two.lock(shared, LockKind.RANGE, exclusive=True, start=0, end=100)
    await two.lock(last, LockKind.WHOLE, exclusive=False)
    await one.lock(last, LockKind.WHOLE, exclusive=True)
    return unnamed


def test_all_locks_and_those_of_one_file(group, tidefs_command):
    assert listed(tidefs_command, group) == []
    assert tidefs_command("locks", group.directory).stdout == "no locks\n"
    unnamed = group.run(set_up)

    locks = listed(tidefs_command, group)
    told = [(lock["paths"], lock["kind"], lock["mode"], lock["state"]) for lock in locks]
    shared = ["/a/\xfcber/shared", "/other name"]
    assert told == [
        (shared, "fcntl", "shared", "held"),
        (shared, "fcntl", "exclusive", "waiting"),
        (["/many/last"], "flock", "shared", "held"),
        (["/many/last"], "flock", "exclusive", "waiting"),
        ([], "flock", "exclusive", "held"),
    ]
    assert [lock["host"] for lock in locks] == ["alpha", "beta", "beta", "alpha", "alpha"]
    assert {lock["pid"] for lock in locks} == {1234}
    assert locks[0]["session"] == locks[3]["session"] != locks[1]["session"]
    assert [(lock["start"], lock["end"]) for lock in locks[:3]] == [(10, 20), (0, 100), (0, None)]
    assert [lock["token"] > 0 for lock in locks] == [True, False, True, False, True]
    assert locks[4]["inode"] == unnamed
    assert listed(tidefs_command, group, "other name") == [
        {**lock, "paths": ["/other name"]} for lock in locks[:2]
    ]

    lines = tidefs_command("locks", group.directory).stdout.splitlines()
    assert len(lines) == 6
    assert "/a/\xfcber/shared = /other name" in lines[1]
    assert "10-19" in lines[1]
    assert "waiting, position 1" in lines[2]
    assert f"inode {unnamed}" in lines[5]


def test_an_address_is_accepted_and_a_missing_path_is_reported(group, tidefs_command):
    async def work(one, two):
        inode = await one.file(await one.directory(1, b"d"), b"f")
        await one.lock(inode, LockKind.RANGE, exclusive=True)
        await one.do(Rename(1, b"d", 1, b"e", 0))

    group.run(work)
    address = group.status()["servers"][0]["addresses"][-1].removeprefix("tcp:")
    done = tidefs_command("locks", address, "/e/f")
    assert "exclusive" in done.stdout
    assert "all" in done.stdout
    for path in ("/d/f", "e/f/g", "x" * 300):
        done = tidefs_command("locks", address, path, check=False)
        assert done.returncode == Exit.FAILURE
        assert path in done.stderr
        assert "Traceback" not in done.stderr


def test_a_silent_session_is_shown_and_evicted(group, tidefs_command):
    async def fall_silent(one, two):
        inode = await one.file(1, b"file")
        await one.do(
            Commit(inode, 2048, None, [Patch(0, 2048)], [], 0, False), payload=[bytes(2048)]
        )
        await one.lock(inode, LockKind.WHOLE, exclusive=True)
        await two.do(Unlink(1, b"file"))
        await eventually(one.is_silent)

    def clients(command, *arguments):
        return tidefs_command("clients", command, group.directory, *arguments).stdout

    group.run(fall_silent)
    [held] = listed(tidefs_command, group)
    assert (held["state"], held["silent"]) == ("held", True)
    assert held["protected"]
    assert "held, silent, protected" in tidefs_command("locks", group.directory).stdout
    assert re.search(r"exclude readers for another \d+ s", clients("list"))
    found = json.loads(clients("list", "--json"))["clients"]
    assert [(one["silent"], one["held_bytes"]) for one in found] == [(True, 2048), (False, 0)]
    assert re.search(r"alpha .* silent .* 2(\.0)? KiB", clients("list"))
    assert "released 1 lock" in clients("evict", "alpha", "--yes")
    assert listed(tidefs_command, group) == []


def lock(inode, token, start=0, end=LOCK_END, kind=LockKind.RANGE, ticket=0):
    return Lock(inode, kind, True, start, end, 7, 8, 9, "host", token, ticket)


def test_waiters_are_numbered_by_file_and_kind():
    locks = [
        lock(5, 11),
        lock(5, 0, ticket=1),
        lock(5, 0, ticket=2),
        lock(5, 0, kind=LockKind.APPEND, ticket=3),
        lock(6, 0, ticket=4),
    ]
    reports = lock_reports(locks, {6: ["/a"]})
    assert [(one.inode, one.kind, one.position) for one in reports] == [
        (6, "fcntl", 1),
        (5, "fcntl", 0),
        (5, "fcntl", 1),
        (5, "fcntl", 2),
        (5, "append", 1),
    ]


@pytest.mark.mount
def test_a_file_as_the_source_gets_the_right_command(make_cluster, tidefs_command):
    file = make_cluster().mount() / "a file"
    file.touch()
    command = tidefs_command("locks", file, check=False).stderr.split("`")[1]
    assert tidefs_command(*shlex.split(command)[1:]).stdout == "no locks\n"
    refusal = tidefs_command("locks", file.parent, file, check=False).stderr
    assert "without the mount point" in refusal
