"""The start-up time and memory of a metaserver with a long operation log.

    recovery_time.py [--entries 500000] [--directory DIRECTORY]

A first process appends the entries through the real driver, with regular checkpoints, and is killed
(SIGKILL). New processes then start on its data directory, each with a cold cache: once after the
kill, when the working copy is valid, and once as after a reboot, when the newest checkpoint is
copied and the subsequent log is replayed.
"""

import argparse
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import trio
from tidefs.fs.attributes import Kind
from tidefs.fs.messages.meta import Create, MakeDirectory
from tidefs.fs.ports import Ports
from tidefs.fs.ports.clock import RealClock
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.fs.ports.network_real import RealNetwork
from tidefs.fs.ports.randomness import RealRandomness
from tidefs.metaserver.config import MetaserverConfig
from tidefs.metaserver.replication.checkpointer import Checkpointer
from tidefs.metaserver.replication.driver import Driver
from tidefs.metaserver.replication.start import start_driver
from tidefs.metaserver.state.entries import FormatCluster
from tidefs.metaserver.storage.data_directory import configuration_of
from tidefs.metaserver.storage.recovery import recover
from tidefs.metaserver.storage.store_lmdb import LmdbStores

CLUSTER = "bench"
FILES_PER_DIRECTORY = 1_000
IN_FLIGHT = 256
WORKING_COPY_MARKERS = ("working/opened", "working/in-doubt")
"""The marker has the second name while the working copy is in doubt."""


def say(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


def memory_mib() -> str:
    """Format this process's anonymous memory and mapped file memory (LMDB)."""
    fields = dict(line.split(":", 1) for line in Path("/proc/self/status").read_text().splitlines())
    own, mapped = (int(fields[name].split()[0]) // 1024 for name in ("RssAnon", "RssFile"))
    return f"{own} MiB anonymous, {mapped} MiB mapped"


async def start(directory: str, nursery: trio.Nursery) -> tuple[Driver, Checkpointer, float, int]:
    """Start a leader; return driver, checkpointer, recovery seconds, and entries to replay."""
    disk = RealDisk(directory)
    ports = Ports(RealClock(), RealRandomness(), disk, RealNetwork())
    config = MetaserverConfig(cluster=CLUSTER, server=1, data=directory, listen=["unix:unused"])
    began = time.perf_counter()
    recovered = await recover(disk, LmdbStores(disk, directory, CLUSTER), CLUSTER)
    took_s = time.perf_counter() - began
    replayed = recovered.oplog.last_index - recovered.state.totals.applied_index
    founders = configuration_of([config.own_address])
    driver = await start_driver(config, ports, recovered, founders)
    upkeep = Checkpointer(
        recovered, driver, ports.clock, config.checkpoint_entries, 0, lambda: None
    )
    nursery.start_soon(driver.run)
    await driver.wait_leading()
    return driver, upkeep, took_s, replayed


async def fill(directory: str, entries: int) -> None:
    """Create ``entries`` files, print "full", and wait to be killed."""
    async with trio.open_nursery() as nursery:
        driver, upkeep, _, _ = await start(directory, nursery)
        nursery.start_soon(upkeep.run)
        await driver.perform(FormatCluster(CLUSTER, 1, 0o755, 0, 0))
        space = trio.Semaphore(IN_FLIGHT)
        parent = 1
        began = time.perf_counter()

        def answered(outcome: object, index: int) -> None:
            assert not isinstance(outcome, Exception), outcome
            space.release()

        for number in range(entries):
            if number % FILES_PER_DIRECTORY == 0:
                name = b"directory%07d" % number
                made = await driver.perform(MakeDirectory(1, name, 0o755, 0, 0))
                parent = made.attributes.inode  # type: ignore[attr-defined]
            await space.acquire()
            driver.propose(
                Create(parent, b"file%07d" % number, Kind.FILE, 0o644, 0, 0, 0, True, False),
                answered,
            )
        for _ in range(IN_FLIGHT):
            await space.acquire()
        took_s = time.perf_counter() - began
        say(f"{entries} entries in {took_s:.1f} s; memory of the writer: {memory_mib()}")
        driver.commit()
        await driver.store.sync()  # as an idle server does
        say("full")
        await trio.sleep_forever()


async def restart(directory: str) -> None:
    """Start the metaserver, and print the time taken."""
    before = memory_mib()
    async with trio.open_nursery() as nursery:
        began, cpu_began = time.perf_counter(), time.process_time()
        driver, _, recovery_s, replayed = await start(directory, nursery)
        took_s, cpu_s = time.perf_counter() - began, time.process_time() - cpu_began
        oplog = driver.oplog
        say(
            f"leader after {took_s:.2f} s, {cpu_s:.2f} s of CPU ({recovery_s:.2f} s of them until"
            f" {replayed} entries were to be replayed);"
            f" log {oplog.first_index} to {oplog.last_index};"
            f" memory: {memory_mib()} (before: {before})"
        )
        nursery.cancel_scope.cancel()


def run_self(*arguments: str) -> None:
    subprocess.run([sys.executable, __file__, *arguments], check=True)


def measure(directory: Path, entries: int) -> None:
    """Fill the log, and measure each kind of restart."""
    command = [sys.executable, __file__, "--fill", str(directory), "--entries", str(entries)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        for line in process.stdout:
            if line.strip() == "full":
                break
            say(line.rstrip())
        process.send_signal(signal.SIGKILL)
    say("after kill -9 of an idle server:")
    run_self("--restart", str(directory))
    say("after kill -9 of a busy server, or a restart of the machine:")
    for marker in WORKING_COPY_MARKERS:
        (directory / marker).unlink(missing_ok=True)
    run_self("--restart", str(directory))
    say("after a restart of the machine, without a checkpoint (needs the complete log):")
    if (directory / "log" / f"{1:020d}.log").exists():
        shutil.rmtree(directory / "checkpoints", ignore_errors=True)
        for marker in WORKING_COPY_MARKERS:
            (directory / marker).unlink(missing_ok=True)
        run_self("--restart", str(directory))
    else:
        say("skipped: the log has been truncated at a checkpoint")


def main() -> None:
    parser = argparse.ArgumentParser(description="how long a metaserver takes to start")
    parser.add_argument("--entries", type=int, default=500_000)
    parser.add_argument("--directory", help="the parent of the temporary data directory")
    parser.add_argument("--fill")
    parser.add_argument("--restart")
    arguments = parser.parse_args()
    if arguments.fill:
        trio.run(fill, arguments.fill, arguments.entries)
    elif arguments.restart:
        trio.run(restart, arguments.restart)
    else:
        with tempfile.TemporaryDirectory(dir=arguments.directory) as directory:
            measure(Path(directory), arguments.entries)


if __name__ == "__main__":
    main()
