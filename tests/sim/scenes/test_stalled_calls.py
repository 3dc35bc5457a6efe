"""A call waits for a silent chunkserver only until the leader counts it as down, and a healthy
chunkserver is not reported as failed (`fs/discovery/stall_watch.py`). All times are simulated."""

from contextlib import ExitStack, contextmanager
from functools import partial

import pytest
import trio
from tidefs.client.modlog import write_back
from tidefs.client.servers.chunks.exchange import NO_SERVER
from tidefs.fs.limits import CHUNKSERVER_DEAD_MS, HEARTBEAT_MS, KIB
from tidefs.fs.messages.base import METHODS
from tidefs.fs.messages.chunkservers import CheckChunkservers
from tidefs.metaserver.chunks.write_grants import Grants
from tidefs.metaserver.service.chunkservers import ChunkserverAdministration
from tidefs.tests.tiers import full

from ..harness import network
from ..harness.determinism import ready_tasks
from ..harness.stage import play

PATH = (b"file",)
OLD, NEW = b"o" * 300 * KIB, b"n" * 300 * KIB
DOWN_S = (CHUNKSERVER_DEAD_MS + HEARTBEAT_MS) / 1000 + 1


def play_replicated(scene):
    async def resuming(stage):
        try:
            await scene(stage)
        finally:
            for server in stage.cluster.chunkservers:
                server.resume()

    play(resuming, chunkservers=3, replicas=3)


@pytest.fixture(autouse=True)
def small_disks(monkeypatch):
    monkeypatch.setattr(write_back, "WRITE_BACK_FREE_MIN_BYTES", 0)


@pytest.fixture
def reported(monkeypatch):
    """The servers that clients have reported as failed."""
    found, failed = set(), Grants.failed

    def note(self, handle, version, servers):
        found.update(set(servers) - {NO_SERVER})
        failed(self, handle, version, servers)

    monkeypatch.setattr(Grants, "failed", note)
    return found


@pytest.fixture
def replies(monkeypatch):
    """The servers in each reply to ``CheckChunkservers``."""
    found, check = [], ChunkserverAdministration.check

    def note(self, request):
        answer = check(self, request)
        found.append(answer.message.servers)
        return answer

    monkeypatch.setattr(ChunkserverAdministration, "check", note)
    return found


async def store(file, data=NEW):
    await file.write(0, data)
    await file.fdatasync()


async def stored(user, path=PATH, data=OLD):
    file = await user.create(path, 0o644)
    await store(file, data)
    return file


async def assert_new(stage):
    assert (await (await stage.mount("c1")).read_all(PATH))[1] == NEW


# --- each of these returns a call after which the file has NEW on stable storage


async def sync(stage):
    file = await stored(await stage.mount("c0"))
    # The chain syncs data that extends a file. Only this sync connects to each replica.
    await file.write(0, OLD)
    await trio.sleep(6)
    await file.fsync()
    await file.write(0, NEW)
    await trio.sleep(6)
    return file.fsync


async def chained_write(stage):
    return partial(store, await stored(await stage.mount("c0")))


async def write_with_receipt(stage):
    return partial(store, await stored(await stage.mount("c0", "uncached")))


async def direct_write(stage):
    file = await stored(await stage.mount("c0"), data=NEW)
    for _ in range(6):
        await store(file, OLD[: 4 * KIB])
    return partial(store, file, NEW[: 4 * KIB])


async def connection(stage):
    call = await chained_write(stage)
    for server in stage.cluster.chunkservers:
        stage.break_connections("c0", server.host)
    return call


CALLS = [sync, chained_write, full(write_with_receipt), full(direct_write), full(connection)]

# --- a chunkserver is down


@pytest.mark.parametrize("silent", [0, full(1), full(2)])
@pytest.mark.parametrize("prepare", CALLS)
def test_a_call_waits_only_until_the_server_is_down(prepare, silent, reported):
    async def scene(stage):
        call = await prepare(stage)
        stage.cluster.chunkservers[silent].pause()
        with trio.fail_after(DOWN_S):
            await call()
        assert reported == {stage.cluster.chunkservers[silent].place.server}
        await assert_new(stage)

    play_replicated(scene)


def test_other_files_do_not_wait_again_and_a_returned_server_is_used(reported):
    async def scene(stage):
        user, server = await stage.mount("c0"), stage.cluster.chunkservers[0]
        files = [await stored(user, (b"%d" % n,), OLD[: 80 * KIB]) for n in range(4)]
        for file in files:
            await file.write(0, NEW[: 80 * KIB])
        await trio.sleep(6)
        server.pause()
        await files[0].fsync()
        for file in files[1:]:
            with trio.fail_after(0.4):
                await file.fsync()
        server.resume()
        await trio.sleep(30)
        reported.clear()
        before = server.chunks()
        file = await stored(user)
        await file.write(0, NEW)
        await trio.sleep(6)
        await file.fsync()
        assert not reported
        assert server.chunks() > before

    play_replicated(scene)


@pytest.mark.full
@pytest.mark.parametrize("silent", range(3))
def test_reads_with_a_cached_layout_wait_once(silent):
    async def scene(stage):
        await (await stored(await stage.mount("c1"), data=OLD * 12)).close()
        file = await (await stage.mount("c0")).open(PATH)
        await file.read(11 * len(OLD), 1)
        stage.cluster.chunkservers[silent].pause()
        for at, limit_s in (8, 1.5), (5, 0.4), (2, 0.4):
            await trio.sleep(DOWN_S)
            with trio.fail_after(limit_s):
                assert await file.read(at * len(OLD), 1) == b"o"

    play_replicated(scene)


def test_the_timeout_applies_if_the_leader_does_not_know_the_request(monkeypatch, reported):
    monkeypatch.delitem(METHODS, CheckChunkservers.METHOD)

    async def scene(stage):
        call = await sync(stage)
        stage.cluster.chunkservers[0].pause()
        await call()
        assert reported == {stage.cluster.chunkservers[0].place.server}

    play_replicated(scene)


# --- all chunkservers are up


def test_calls_that_make_progress_cause_no_query(replies):
    async def scene(stage):
        call = await direct_write(stage)
        with trio.move_on_after(2):
            while True:
                await call()
        assert not replies

    play_replicated(scene)


async def during(fault, seconds, call):
    async with trio.open_nursery() as nursery:
        with fault:
            nursery.start_soon(call)
            await trio.sleep(seconds)


@pytest.mark.parametrize("restarts_leader", [False, True])
def test_a_slow_server_is_waited_for(restarts_leader, reported, replies):
    async def scene(stage):
        call = await sync(stage)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(during, stage.kept_back("s1", "c0"), 20, call)
            await trio.sleep(2)
            with stage.kept_back("s1", stage.leader().host):
                if restarts_leader:
                    stage.restart(stage.leader())
                await trio.sleep(3)
        assert replies
        assert not any(replies)
        assert not reported

    play_replicated(scene)


def test_a_server_that_only_the_client_cannot_reach_is_reported(reported):
    async def scene(stage):
        call = await sync(stage)
        with stage.kept_back("c0", "s1"):
            await call()
        assert reported == {stage.cluster.chunkservers[0].place.server}

    play_replicated(scene)


@contextmanager
def cut_off(stage):
    with ExitStack() as cuts:
        for server in stage.cluster.servers():
            cuts.enter_context(stage.kept_back("c0", server.host))
        yield


@pytest.mark.parametrize("seconds", [full(4), 21, full(150)])
@pytest.mark.parametrize("prepare", CALLS)
def test_a_client_that_was_cut_off_reports_no_server(prepare, seconds, reported):
    async def scene(stage):
        await during(cut_off(stage), seconds, await prepare(stage))
        assert not reported
        await assert_new(stage)

    play_replicated(scene)


def test_a_client_without_a_route_reports_no_server(monkeypatch, reported):
    monkeypatch.setattr(network, "SILENCE_S", 0)

    async def scene(stage):
        await during(cut_off(stage), 4, await connection(stage))
        assert not reported

    play_replicated(scene)


@pytest.mark.parametrize("prepare", CALLS)
def test_a_client_that_was_stopped_reports_no_server(prepare, reported):
    """Its timeouts expire before it reads the replies."""

    async def scene(stage):
        call = await prepare(stage)
        async with trio.open_nursery() as nursery:
            with ExitStack() as cuts:
                for server in stage.cluster.chunkservers:
                    cuts.enter_context(stage.kept_back(server.host, "c0"))
                nursery.start_soon(call)
                await trio.sleep(0.1)
                ready_tasks().freeze("c0")
                await trio.sleep(60)
                ready_tasks().thaw("c0")
                await trio.sleep(0.001)
        assert not reported
        await assert_new(stage)

    play_replicated(scene)
