"""Each state that a real kill of the client leaves is among those of `kill_rules.py`."""

import os
import random
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace
from tidefs.client.modes import MODES
from tidefs.deploy.fstest.stress import testbed as testbeds
from tidefs.deploy.fstest.stress.crash_states import directories
from tidefs.deploy.fstest.stress.crash_states.model.crashes import Search
from tidefs.deploy.fstest.stress.crash_states.model.persistence import changes_in_mode
from tidefs.deploy.fstest.stress.crash_states.recording import record
from tidefs.deploy.fstest.stress.crash_states.user_commands import UserCommands
from tidefs.deploy.fstest.stress.model import StressPlan
from tidefs.deploy.fstest.testbed.clients import Client
from tidefs.deploy.fstest.testbed.layout import ScratchLayout
from tidefs.tests.deploy.builds import changed_build
from tidefs.tests.deploy.stress import random_calls
from tidefs.tests.deploy.stress.kill_rules import changes_after_kill
from tidefs.tests.depth import deep

pytestmark = [pytest.mark.full, pytest.mark.mount]

KILLS_PER_MODE = 10
STEPS_AHEAD = 2
"""The program may run ahead of the test, so that a kill can hit a call in progress."""
PROGRAM = [sys.executable, "-IS", random_calls.__file__]


async def kill_during_run(client, other_point, seed):
    """Return the files after a new mount, and the length of the program's output. The other mount
    sometimes lists the directory, so that the client sends its buffered changes."""
    rng, name = random.Random(seed), f"killed-{seed}"
    directory = Path(client.point, name)
    await trio.to_thread.run_sync(directory.mkdir)
    in_directory = ["env", "-C", directory, *PROGRAM]
    await trio.run_process([*in_directory, "prepare"])
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    program = await trio.lowlevel.open_process([*in_directory, str(seed)], **pipes)
    async with program.stdin, program.stdout, program.stderr:
        await program.stdin.send_all(b"." * STEPS_AHEAD)
        for _ in range(rng.randint(3, random_calls.STEPS - STEPS_AHEAD)):
            if rng.random() < 0.1:
                await trio.to_thread.run_sync(os.listdir, Path(other_point, name))
            await program.stdin.send_all(b".")
            assert await program.stderr.receive_some(1) == b"\n"
        await client.kill()
        program.kill()
        output = b"".join([data async for data in program.stdout])
        await program.wait()
    await client.start()
    return await trio.to_thread.run_sync(directories.read, directory), len(output)


def plan_in(mode):
    prepare = shlex.join([*PROGRAM, "prepare"])
    return StressPlan("", [], mode, mode, 1, [], [], [], 300, 0, crash_states=True, prepare=prepare)


def all_states(run, mode, rules=changes_after_kill):
    search = Search(run, rules(run, MODES[mode]))
    for _ in search.steps(random.Random(0).shuffle, states_max=100_000):
        pass
    assert search.is_complete
    found = search.found.items()
    return [(search.tree(crash).listing(), state.printed_bytes) for state, crash in found]


@pytest.mark.timeout(deep(600))
@pytest.mark.parametrize("mode", MODES)
async def test_a_real_kill_leaves_one_of_the_enumerated_states(mode):
    plan, first_seed = plan_in(mode), 1_000 * [*MODES].index(mode)
    async with testbeds.open_testbed(plan, print) as testbed:
        client = Client("killed", mode, testbed.source, ScratchLayout(testbed.scratch))
        await client.start()
        for seed in range(first_seed, first_seed + deep(KILLS_PER_MODE)):
            one_run = replace(plan, commands=[shlex.join([*PROGRAM, str(seed)])])
            commands = UserCommands(one_run, Path(testbed.mounts[0].point, f"recorded-{seed}"))
            run = await trio.to_thread.run_sync(record, commands, testbed.trace)
            survivor = await kill_during_run(client, testbed.mounts[0].point, seed)
            calls = "\n".join(run.calls[at].text for at in run.shown())
            assert survivor in all_states(run, mode), f"seed {seed}:\n{calls}"
        await client.stop()
        await testbed.unmount()


async def test_a_replay_that_omits_the_last_change_leaves_none_of_them(tmp_path, monkeypatch):
    """Only a power loss may leave such a state."""
    right = "interrupted.add(record.result.inode)\n        return records"
    defect = "client/journal/reader.py", right, f"{right}[:-1]"
    script = "for name in a b c d e f g h; do echo data >$name; done; echo done"
    plan = replace(plan_in("strict"), prepare="true", commands=[script])
    async with testbeds.open_testbed(plan, print) as testbed:
        commands = UserCommands(plan, Path(testbed.mounts[0].point, "recorded"))
        run = await trio.to_thread.run_sync(record, commands, testbed.trace)
        monkeypatch.setenv("PYTHONPATH", str(changed_build(tmp_path, defect)))
        client = Client("killed", "strict", testbed.source, ScratchLayout(testbed.scratch))
        await client.start()
        for attempt in range(10):  # the mount may have sent everything just before the kill
            directory = Path(client.point, f"killed-{attempt}")
            await trio.to_thread.run_sync(directory.mkdir)
            command = "env", "-C", directory, "sh", "-c", script
            output = (await trio.run_process(command, capture_stdout=True)).stdout
            await client.kill()
            await client.start()
            survivor = await trio.to_thread.run_sync(directories.read, directory), len(output)
            if survivor not in all_states(run, "strict"):
                break
        await client.stop()
        await testbed.unmount()
    assert survivor not in all_states(run, "strict")
    assert survivor in all_states(run, "strict", changes_in_mode)


async def file_after_kill(mode, script):
    """Kill the client at the end of a script, and read the file ``f`` on a new mount."""
    async with testbeds.open_testbed(plan_in(mode), print) as testbed:
        client = Client("killed", mode, testbed.source, ScratchLayout(testbed.scratch))
        await client.start()
        source = f"import os, sys\n{script}\nprint(flush=True)\nsys.stdin.read()"
        line = ["env", "-C", client.point, sys.executable, "-ISc", source]
        pipes = dict.fromkeys(("stdin", "stdout"), subprocess.PIPE)
        program = await trio.lowlevel.open_process(line, **pipes)
        async with program.stdin, program.stdout:
            if not await program.stdout.receive_some():
                raise RuntimeError("the script has failed")
            await client.kill()
        await program.wait()
        await client.start()
        data = await trio.Path(client.point, "f").read_bytes()
        await client.stop()
        await testbed.unmount()
    return data


@pytest.mark.parametrize("synced_last", ["file", "directory"])
@pytest.mark.parametrize("mode", ["afs", "coda"])
async def test_a_temporary_file_that_is_synced_and_linked_survives(mode, synced_last):
    script = f"""directory = os.open(".", os.O_RDONLY)
file = os.open(".", os.O_TMPFILE | os.O_WRONLY)
os.write(file, b"synced")
os.fsync(file)
os.link("/proc/self/fd/%d" % file, "f", dst_dir_fd=directory)
os.fsync({synced_last})"""
    assert await file_after_kill(mode, script) == b"synced"


@pytest.mark.parametrize("mode", ["afs", "coda"])
async def test_a_synced_change_of_a_file_that_was_just_published_survives(mode):
    """The directories give the mount a write lease, so that it publishes through write-back."""
    script = """for name in "abc":
    os.mkdir(name)
with open("f", "wb") as first:
    first.write(bytes(100_000))
file = os.open("f", os.O_WRONLY)
os.fsync(file)
os.write(file, b"synced")
os.fsync(file)"""
    assert (await file_after_kill(mode, script))[:6] == b"synced"
