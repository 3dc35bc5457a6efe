"""The start, the memory, the repair and the deletion of a cluster with many real chunk files.

    python tests/bench/many_chunks.py [--files 20000,200000]

Each size gets a new cluster: one metaserver, and four chunkservers with two replicas of each chunk.
The chunks have 1 KiB each. Their files are written directly, which is quicker than a client. CPU
time is that of all servers together, and memory is anonymous memory.
"""

import argparse
import os
import time
from array import array
from contextlib import contextmanager
from pathlib import Path

import click
import tidefs
from real_files import cpu_s, memory_mib
from tidefs.chunkserver.storage.chunk_format import DATA_START, Header, chunk_path
from tidefs.chunkserver.storage.index_file import INDEX
from tidefs.deploy.admin.leader.session import in_session
from tidefs.deploy.admin.leader.target import Target
from tidefs.fs.attributes import Kind
from tidefs.fs.chunk_blocks import block_sum
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import CHUNK_BYTES, KIB, LAYOUT_CHUNKS_MAX
from tidefs.fs.messages.chunkservers import ChunkserverState, ListChunkservers
from tidefs.fs.messages.meta import Commit, Create, GetLayout, NewChunk
from tidefs.tests.live_cluster import LiveCluster, kill_and_wait, temporary_stage

SERVERS, REPLICAS = 4, 2
DATA = os.urandom(KIB)
POLL_S = 0.5


def write_chunk_file(directory: Path, handle: int, version: int) -> None:
    sums = array("Q", [block_sum(DATA)])
    header = Header(handle, version, 0, 0, 0, clean=True, suspect=False, sums=sums)
    with (directory / chunk_path(handle)).open("wb", 0) as file:
        for offset, part in {**header.parts(), DATA_START: DATA}.items():
            os.pwrite(file.fileno(), part, offset)


def fill(cluster: LiveCluster, chunks: int) -> list[str]:
    """Create sparse files with this many chunks, and stop the cluster. Return their names."""
    servers = [server for server in cluster.status()["servers"] if server["role"] == "chunkserver"]
    data = {
        int(server["id"], 16): cluster.directory / server["name"] / "data" for server in servers
    }
    names = []

    async def create(session):
        for first in range(0, chunks, LAYOUT_CHUNKS_MAX):
            names.append(f"file-{first}")
            made = Create(ROOT, names[-1].encode(), Kind.FILE, 0o644, 0, 0, 0, True, False)
            inode = (await session.call(made)).attributes.inode
            count = min(LAYOUT_CHUNKS_MAX, chunks - first)
            layout = await session.call(GetLayout(inode, 0, count, write=True))
            for chunk in layout.chunks:
                for replica in chunk.replicas:
                    write_chunk_file(data[replica.server], chunk.handle, chunk.version)
            new = [NewChunk(chunk.index, chunk.handle, chunk.version) for chunk in layout.chunks]
            size = (count - 1) * CHUNK_BYTES + len(DATA)
            await session.call(
                Commit(inode, size, None, [], new, layout.attributes.data_version, False)
            )

    in_session(Target(str(cluster.directory)), create)
    cluster.down()
    os.sync()  # only clean pages can be evicted
    for directory in data.values():
        (directory / INDEX).unlink()
        evict_files(directory)
    return names


def evict_files(directory: Path) -> None:
    """Otherwise only a small cluster would find its headers in the page cache."""
    for path in filter(Path.is_file, directory.rglob("*")):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def wait_for_replicas(cluster: LiveCluster, wanted: int) -> None:
    """Wait until the chunkservers that are up have reported this many."""

    async def count(session):
        servers = (await session.call(ListChunkservers())).servers
        return sum(server.chunks for server in servers if server.state == ChunkserverState.UP)

    while in_session(Target(str(cluster.directory)), count) != wanted:
        time.sleep(POLL_S)


@contextmanager
def row(cluster: LiveCluster, label: str, *, is_running: bool = True):
    """Print the cost of the block."""
    before = {pid: cpu_s([pid]) for pid in cluster.pids().values()} if is_running else {}
    began = time.monotonic()
    yield
    elapsed_s, pids = time.monotonic() - began, cluster.pids()
    used_s = sum(cpu_s([pid]) - before.get(pid, 0) for pid in pids.values())
    memory = [
        max(memory_mib(pid) for name, pid in pids.items() if name.startswith(role))
        for role in ("meta", "chunk")
    ]
    click.echo(
        f"| {label} | {elapsed_s:,.1f} | {used_s:,.1f} | {memory[0]:.0f} | {memory[1]:.0f} |"
    )


def measure(cluster: LiveCluster, files: int) -> None:
    names = fill(cluster, files // REPLICAS)
    for step in "start without an index", "start":
        with row(cluster, f"{files:,}: {step}", is_running=False):
            cluster.up()
            wait_for_replicas(cluster, files)
        if step != "start":
            cluster.down()
    with tidefs.connect(cluster.directory) as fs, fs.open(names[-1], "rb") as file:
        assert file.read(len(DATA)) == DATA
    with row(cluster, f"{files:,}: repair after the loss of one of {SERVERS} servers"):
        kill_and_wait(cluster.pids()["chunk-1"])
        while cluster.status()["healthy"]:
            time.sleep(POLL_S)
        wait_for_replicas(cluster, files)
    with row(cluster, f"{files:,}: deletion"), tidefs.connect(cluster.directory) as fs:
        for name in names:
            fs.remove(name)
        wait_for_replicas(cluster, 0)


def main():
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("--files", default="20000,200000")
    click.echo("| chunk files: step | s | CPU s | metaserver MiB | chunkserver MiB |")
    click.echo(f"|---|{'---:|' * 4}")
    for files in map(int, parser.parse_args().files.split(",")):
        with temporary_stage() as top:
            cluster = LiveCluster(top / "cluster")
            measure(cluster.start(SERVERS, REPLICAS, trash="0s"), files)


if __name__ == "__main__":
    main()
