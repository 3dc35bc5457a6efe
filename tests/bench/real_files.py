"""The cost of many small files and of many busy clients, through real mounts.

    python tests/bench/real_files.py [--files 100000,1000000] [--clients 1,4,16]

Each size gets a new cluster with one metaserver. A million files need 20 GB in the temporary
directory. Memory is anonymous memory: the kernel can reclaim the mapped pages of the state.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import click
import tidefs.admin
from tidefs.tests.live_cluster import TIDEFS, LiveCluster, temporary_stage

CONTENTS = os.urandom(2_000)
FILES_PER_DIRECTORY = 100
SYNCED_FILES = 4_800
ROLES = "client", "metaserver"
SAMPLE_S = 0.2
IDLE_S = 10


@contextmanager
def new_cluster():
    with temporary_stage() as top:
        cluster = LiveCluster(top / "cluster")
        cluster.up("--chunkservers", 1)
        yield cluster


def processes(cluster: str) -> dict[str, list[int]]:
    """Process ids by role."""
    told = subprocess.run(
        [*TIDEFS, "status", cluster, "--json"],
        stdout=subprocess.PIPE,
        check=False,
    )
    status = json.loads(told.stdout)
    found: dict[str, list[int]] = {"client": [mount["pid"] for mount in status["mounts"]]}
    for server in status["servers"]:
        found.setdefault(server["role"], []).append(server["pid"])
    return found


def cpu_s(pids: list[int]) -> float:
    """CPU seconds that the processes have used."""
    used = 0
    for pid in pids:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        used += int(fields[11]) + int(fields[12])
    return used / os.sysconf("SC_CLK_TCK")


def memory_mib(pid):
    return int(re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) / 1024


def allocated_mib(directory, pid):
    """The disk space of a directory's files, with the deleted ones that a process has open."""
    paths = [
        os.path.join(parent, name) for parent, _, names in os.walk(directory) for name in names
    ]
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            if os.readlink(descriptor).startswith(directory):
                paths.append(descriptor)
    blocks = {}
    for path in paths:
        with suppress(FileNotFoundError):
            found = os.stat(path)
            blocks[found.st_ino] = found.st_blocks
    return sum(blocks.values()) * 512 / (1 << 20)


@contextmanager
def disk_samples(directory, pid):
    """Yield a list of the disk space during the block. The last sample is taken at its end."""
    samples, ended = [], threading.Event()

    def sample():
        while not ended.wait(SAMPLE_S):
            samples.append(allocated_mib(directory, pid))

    with ThreadPoolExecutor(1) as thread:
        sampling = thread.submit(sample)
        try:
            yield samples
        finally:
            ended.set()
        sampling.result()
    samples.append(allocated_mib(directory, pid))


def wait_until_idle(pids):
    """Wait until the processes have used less than a twentieth of a core for ``IDLE_S``."""
    before = -IDLE_S
    while (used := cpu_s(pids)) - before > IDLE_S / 20:
        before = used
        time.sleep(IDLE_S)


@contextmanager
def row(cluster, label, files):
    """Print the cost of the block."""
    pids = processes(cluster.directory)
    before, began = {role: cpu_s(pids[role]) for role in ROLES}, time.monotonic()
    with disk_samples(f"{cluster.directory}/meta-1", *pids["metaserver"]) as disk_mib:
        yield
    cells = [files / (time.monotonic() - began)]
    cells += [(cpu_s(pids[role]) - before[role]) / files * 1e6 for role in ROLES]
    cells += [max(map(memory_mib, pids[role])) for role in ROLES]
    cells += [disk_mib[-1], max(disk_mib)]
    click.echo(f"| {label} | {' | '.join(f'{cell:,.0f}' for cell in cells)} |")


def create(top, files, *, synced):
    for number in range(files):
        if number % FILES_PER_DIRECTORY == 0:
            directory = "{}/{}/{}".format(top, *divmod(number, FILES_PER_DIRECTORY**2))
            os.makedirs(directory)
        with open(f"{directory}/file-{number}", "xb", 0) as file:
            file.write(CONTENTS)
            if synced or number == files - 1:
                os.fsync(file.fileno())


def many_files(cluster, files):
    top = cluster.mount() / "tree"
    with row(cluster, f"{files:,} files: create", files):
        create(top, files, synced=False)
    for step in "walk", "walk again":
        with row(cluster, f"{files:,} files: {step}", files):
            find = "find", top, "-type", "f", "-size", f"{len(CONTENTS)}c", "-printf", "."
            assert len(subprocess.check_output(find)) == files
    with row(cluster, f"{files:,} files: snapshot", files):
        tidefs.admin.create_snapshot(cluster.directory, "/", "all")
    with row(cluster, f"{files:,} files: delete", files):
        shutil.rmtree(top)
        create(top, 1, synced=True)
    with row(cluster, f"{files:,} files: purge", files):
        tidefs.admin.remove_snapshot(cluster.directory, "/", "all", yes=True)
        subprocess.run(
            [*TIDEFS, "trash", "empty", "--yes", top.parent], stdout=subprocess.PIPE, check=True
        )
        wait_until_idle(processes(cluster.directory)["metaserver"])


def many_clients(cluster, clients):
    tops = [cluster.mount(f"m{number}") / str(number) for number in range(clients)]
    label = f"{clients} clients: create and fsync"
    with row(cluster, label, SYNCED_FILES), ThreadPoolExecutor(clients) as threads:
        list(threads.map(lambda top: create(top, SYNCED_FILES // clients, synced=True), tops))


def main():
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("--files", default="100000,1000000")
    parser.add_argument("--clients", default="1,4,16")
    asked = parser.parse_args()
    head = [f"{role} {unit}" for unit in ("µs", "MiB") for role in ROLES]
    click.echo(f"| step | files/s | {' | '.join(head)} | disk MiB | peak MiB |\n|---|{'---:|' * 7}")
    for measure, sizes in (many_files, asked.files), (many_clients, asked.clients):
        for size in filter(None, sizes.split(",")):
            with new_cluster() as cluster:
                measure(cluster, int(size))


if __name__ == "__main__":
    main()
