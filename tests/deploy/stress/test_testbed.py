"""Real testbeds: each fault has its effect, and nothing remains afterwards."""

import contextlib
import errno
import os
import random
import signal
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace
from tidefs.client.fuse.attach import process_ids
from tidefs.client.fuse.mountinfo import mounts
from tidefs.client.mount.status_file import began, runtime_directory
from tidefs.deploy.fstest.stress.model import StressPlan, Verdict
from tidefs.deploy.fstest.stress.testbed import open_testbed
from tidefs.deploy.fstest.testbed import bitflips, effects
from tidefs.deploy.fstest.testbed.janitor import employed
from tidefs.deploy.fstest.testbed.network import CUT
from tidefs.deploy.local_cluster.cluster import open_cluster
from tidefs.deploy.local_cluster.processes import command_line
from tidefs.deploy.terminal.exits import Exit, Failure
from tidefs.fs.limits import MIB
from tidefs.fs.messages.hello import CHUNKSERVER
from tidefs.fs.messages.meta import GetStatus
from tidefs.tests.waiting import wait_until

PLAN = StressPlan("", [], "uncached", "uncached", 1, [], [], [], 1, 1)
needs_disks = pytest.mark.requires("loop")


@pytest.fixture
def temporary(tmp_path, monkeypatch):
    """The temporary directory of testbeds. Its path is too long for the sockets of a cluster."""
    directory = tmp_path / ("temporary-" * 4)
    directory.mkdir()
    monkeypatch.setenv("TMPDIR", str(directory))
    monkeypatch.setattr(tempfile, "tempdir", None)
    return directory


def remains(temporary):
    """The files, mounts, loop devices and processes that refer to the directory."""
    files = [
        *(Path(f"/proc/{pid}/environ") for pid in process_ids()),
        *Path("/sys/block").glob("loop*/loop/backing_file"),
        *runtime_directory().glob("mount-*.json"),
    ]
    found = [*temporary.iterdir(), *(one for one in mounts() if str(temporary) in one.point)]
    for file in files:
        with contextlib.suppress(OSError):
            found += [file] * (os.fsencode(temporary) in file.read_bytes())
    return found


def verdicts(checks):
    return {(check.verdict, check.detail) for check in checks}


async def until(condition):
    while not await condition():  # noqa: ASYNC110
        await trio.sleep(0.1)


async def test_paths_must_show_one_directory(tmp_path, temporary):
    one, other = tmp_path / "one", tmp_path / "other"
    one.mkdir()
    other.mkdir()
    with pytest.raises(Failure, match="does not show the same directory") as caught:
        async with open_testbed(replace(PLAN, paths=[str(one), str(other)]), pytest.fail):
            pass
    assert caught.value.exit_code == Exit.USAGE
    assert [*one.iterdir(), *other.iterdir(), *remains(temporary)] == []


async def test_the_processes_of_a_test_end_with_it(tmp_path, temporary):
    script = "setsid sleep 600 & echo $!; env -i sleep 600 & echo $!; wait"
    async with open_testbed(replace(PLAN, paths=[str(tmp_path)] * 2), pytest.fail):
        shell = await trio.lowlevel.open_process(
            ["sh", "-c", script], stdout=subprocess.PIPE, start_new_session=True
        )
        output = b""
        while output.count(b"\n") < 2:
            output += await shell.stdout.receive_some()
    await shell.stdout.aclose()
    assert await shell.wait() == -signal.SIGKILL
    assert [began(int(pid)) for pid in output.split()] == [None, None]
    assert remains(temporary) == []


async def test_a_cancellation_while_the_directory_is_created_leaves_nothing(temporary):
    with trio.move_on_after(0):
        async with employed("test", None, pytest.fail):
            pytest.fail("the cancellation was ignored")
    assert remains(temporary) == []


async def test_the_name_of_the_directory_need_not_be_text(temporary):
    async with employed(os.fsdecode(b"\xff"), None, pytest.fail) as janitor:
        assert janitor.layout.scratch.is_dir()
    assert remains(temporary) == []


def write_synced(path, data):
    with path.open("wb", buffering=0) as file:
        file.write(data)
        os.fsync(file.fileno())


async def check_partitions(bed, file, data):
    """Also the connections of restarted servers, and chunk traffic, pass the relay."""
    servers, health = bed._servers, bed._health
    leader = (await health.spare()).leader
    [name] = [one.name for one in servers.all if one.member.server == leader]

    async def has_new_leader():
        spare = await health.spare()
        return spare is not None and spare.leader != leader

    async with servers.network.shaped([(name, one.name) for one in servers.all], CUT):
        await until(has_new_leader)
    await trio.to_thread.run_sync(file.stat)
    chunkservers, read = servers.of(CHUNKSERVER), []

    async def read_file():
        read.append(await trio.to_thread.run_sync(file.read_bytes))

    links = [("mount-1", one.name) for one in chunkservers]
    async with trio.open_nursery() as nursery, servers.network.shaped(links, CUT):
        nursery.start_soon(read_file)
        for _ in range(50):
            await trio.to_thread.run_sync(os.listdir, file.parent)
            await health.spare()
        assert not read
    assert read == [data]


async def check_bitflips(bed):
    """Damage on the chosen server is repaired. Any other damage is a violation."""
    victim, *others = bed._servers.of(CHUNKSERVER)
    rng, blocks = random.Random(1), {}

    async def has_blocks():
        blocks.update(bitflips.choose(victim.data, [one.data for one in others], rng))
        return blocks

    await until(has_blocks)
    async with effects.bits_flipped(bed._servers, victim, blocks, rng):
        assert bitflips.choose(victim.data, [], rng) == {}
    assert verdicts(await bed.check()) == {(Verdict.PASSED, "")}
    for handle, numbers in blocks.items():
        bitflips.flip(others[0].data, handle, numbers, rng)
    [wrong] = [check for check in await bed.check() if check.verdict is Verdict.VIOLATED]
    assert others[0].name in wrong.detail


@contextmanager
def other_mount_namespace():
    """A process with copies of all mounts, as a container or a browser's sandbox has."""
    line = "unshare", "--mount", "sh", "-c", "echo; cat"
    with subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline()
        yield


@needs_disks
@pytest.mark.full
@pytest.mark.mount
async def test_each_fault_has_its_effect(tmp_path, temporary):
    logs = tmp_path / "logs"
    logs.mkdir()
    plan = replace(PLAN, faults=["partition", "power-loss"], logs=str(logs))
    async with open_testbed(plan, lambda text: None) as bed:
        servers, file, data = bed._servers, Path(bed.mounts[0].point, "file"), os.urandom(MIB)
        first = servers.all[0]
        await trio.to_thread.run_sync(write_synced, file, data)

        async with effects.disks_full(servers, [first], 0):
            with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
                write_synced(first.data / "large", data)
        write_synced(first.data / "large", data)

        (first.data / "unsynced").write_bytes(data)
        with other_mount_namespace():
            async with effects.power_lost(servers, servers.all):
                pass
        assert (first.data / "large").read_bytes() == data
        assert not any(path.stat().st_size for path in first.data.glob("unsynced"))
        assert verdicts(await bed.settle()) == {(Verdict.PASSED, "")}

        await check_partitions(bed, file, data)
        await check_bitflips(bed)

        first.signal(signal.SIGKILL)
        await trio.to_thread.run_sync(wait_until, lambda: not first.is_running)
        [crash] = await bed.settle()
        assert crash.detail.startswith("meta-1 has exited with status -9")
    assert remains(temporary) == []
    assert "machine crashed" in (logs / "chunk-1.log").read_text()


async def machines_of(bed):
    """The servers that the leader lists, by their names in the testbed."""
    leader = (await bed._health.ask(lambda observer: observer.wait_leader())).leader
    status = await bed._health.ask(lambda one: one.client.call(leader.addresses, GetStatus()))
    names = {one.member.server: one.name for one in (*bed._servers.all, *bed._servers.retired)}
    return sorted(names[server.server] for server in status.servers), status.replicas_wanted


@pytest.mark.full
@pytest.mark.mount
@pytest.mark.parametrize("other", ["partition", pytest.param("power-loss", marks=needs_disks)])
async def test_live_and_dead_machines_are_replaced(tmp_path, temporary, other):
    def servers(*numbers):
        return [f"{role}-{number}" for role in ("chunk", "meta") for number in numbers], 3

    logs = tmp_path / "logs"
    logs.mkdir()
    plan = replace(PLAN, faults=["retire", other], logs=str(logs))
    async with open_testbed(plan, lambda text: None) as bed:
        file, data = Path(bed.mounts[0].point, "file"), os.urandom(MIB)
        assert await machines_of(bed) == servers(1, 2, 3)
        await trio.to_thread.run_sync(write_synced, file, data)
        for name, dies in ("machine-2", False), ("machine-3", True):
            async with bed._machines.replaced(name, leads=True, dies=dies):
                pass
        assert await machines_of(bed) == servers(1, 4, 5)
        assert await trio.to_thread.run_sync(file.read_bytes) == data
        assert verdicts([*await bed.check(), *bed.check_processes()]) == {(Verdict.PASSED, "")}
        if other == "partition":
            await check_partitions(bed, file, data)
    assert remains(temporary) == []
    assert "is retired" in (logs / "meta-2.log").read_text()


def kill_at(text, *arguments):
    """Run ``tidefs stress`` until it prints the text, and kill it."""
    line = command_line("stress", "--run", "echo > file; sleep 600", "--mounts", "1", *arguments)
    line.append("--verbose")
    with subprocess.Popen(line, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert any(text in line for line in process.stderr)
        finally:
            process.kill()


@needs_disks
@pytest.mark.full
@pytest.mark.mount
def test_kill_9_of_the_command_leaves_nothing(temporary):
    kill_at("fault: pause", "--fault", "pause-client,delay,disk-full", "--seed", "1")
    wait_until(lambda: not remains(temporary))


@pytest.mark.full
@pytest.mark.mount
def test_kill_9_of_the_command_restores_an_existing_cluster(stage, tidefs_command, request):
    directory, point = stage / "cluster", stage / "mnt"
    tidefs_command("up", directory, "--chunkservers", "2")
    temporary, cluster = request.getfixturevalue("temporary"), open_cluster(directory)
    kill_at("fault: kill", str(directory), "--fault", "kill-chunkserver")
    servers = {f"/proc/{pid}/environ" for pid in cluster.running().values()}

    def is_clean():
        servers.update(f"/proc/{pid}/environ" for pid in cluster.running().values())
        return {*map(str, remains(temporary))} <= servers

    wait_until(is_clean)
    assert len(cluster.running()) == 3
    assert [*(directory / "mounts").iterdir()] == []
    point.mkdir()
    tidefs_command("mount", directory, point)
    assert os.listdir(point) == []
