"""Count the words in a TideFS file or directory with Dask, each task beside its data.

    python word_count.py tidefs://10.0.0.1:7000/books --scheduler tcp://10.0.0.1:8786
    python word_count.py tidefs://127.0.0.1:7000/books --start-workers 127.0.0.2,127.0.0.3

A worker is beside a chunkserver if its address has the chunkserver's IP address or host name.
"""

import argparse
import re
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from typing import BinaryIO, NamedTuple
from urllib.parse import urlsplit

import tidefs
from distributed import Client, Nanny, Scheduler, SpecCluster, as_completed, get_worker

MIB = 1 << 20
SPACE = re.compile(rb"\s")


class Task(NamedTuple):
    """A range within one chunk of one version of a file."""

    path: str
    version: str
    start: int
    end: int
    replicas: tuple[tidefs.Replica, ...]


def files_below(fs: tidefs.FileSystem, path: str) -> Iterator[str]:
    if not fs.stat(path).is_dir():
        yield path
        return
    for entry in fs.scandir(path):
        if entry.is_dir() or entry.is_file():
            yield from files_below(fs, entry.path)


def tasks_of(fs: tidefs.FileSystem, path: str, task_bytes: int) -> Iterator[Task]:
    version = fs.stat(path).version
    for offset, length, replicas in fs.locations(path):
        for start in range(offset, offset + length, task_bytes):
            yield Task(path, version, start, min(start + task_bytes, offset + length), replicas)


def replica_beside(worker: str, task: Task) -> tidefs.Replica | None:
    """The replica on the machine of a worker, if there is one."""
    machine = urlsplit(worker).hostname
    for replica in task.replicas:
        addresses = [one.replace("tcp:", "tcp://", 1) for one in replica.addresses]
        if machine in (replica.host.lower(), *(urlsplit(one).hostname for one in addresses)):
            return replica
    return None


def place(tasks: list[Task], workers: list[str], *, beside_data: bool) -> Iterator[str]:
    """For each task, the least loaded worker beside a replica, or else of all workers."""
    load = dict.fromkeys(workers, 0)
    for task in tasks:
        near = [one for one in workers if beside_data and replica_beside(one, task)]
        chosen = min(near or workers, key=load.__getitem__)
        load[chosen] += task.end - task.start
        yield chosen


def words_in(file: BinaryIO, start: int, end: int) -> list[bytes]:
    """The words that begin in a range. The last one may end after the range."""
    file.seek(max(start - 1, 0))
    text = file.read(end - file.tell())
    if start:  # a word that includes the byte before the range belongs to an earlier task
        space = SPACE.search(text)
        text = text[space.end() :] if space else b""
    pieces = [text]
    if text and not text[-1:].isspace():
        while piece := file.read(4096):
            space = SPACE.search(piece)
            pieces.append(piece[: space.start()] if space else piece)
            if space:
                break
    return b"".join(pieces).split()


def connection(source: str, host: str | None) -> tidefs.FileSystem:
    """The worker's connection. With ``host``, it reads from the replicas on that machine."""
    lock, connections = vars(get_worker()).setdefault("tidefs", (threading.Lock(), {}))
    with lock:
        if (source, host) not in connections:
            connections[source, host] = tidefs.connect(source, host=host, read_only=True)
        return connections[source, host]


def count(source: str, task: Task) -> tuple[Counter[bytes], int]:
    """Run on a worker. Returns the words, and the number of bytes that were on its machine."""
    replica = replica_beside(get_worker().address, task)
    fs = connection(source, replica and replica.host)
    with fs.open(task.path, "rb") as file:
        words = Counter(words_in(file, task.start, task.end))
        if fs.fstat(file).version != task.version:
            raise OSError(f"{task.path} has changed during the count: count in a snapshot")
    return words, task.end - task.start if replica else 0


def run(client: Client, url: str, task_bytes: int, *, beside_data: bool = True) -> None:
    """Count the words, and print a report."""
    address, _, path = url.removeprefix("tidefs://").partition("/")
    with tidefs.connect(f"tidefs://{address}", read_only=True) as fs:
        source = fs.source
        tasks = [t for file in files_below(fs, f"/{path}") for t in tasks_of(fs, file, task_bytes)]
    client.wait_for_workers(1, timeout=60)
    workers = sorted(client.nthreads())
    placed = list(place(tasks, workers, beside_data=beside_data))
    # A task is bound to a machine, so that it survives the restart of a worker.
    running = as_completed(
        client.submit(count, source, task, workers=[urlsplit(worker).hostname], pure=False)
        for task, worker in zip(tasks, placed, strict=True)
    )
    words, local_bytes = Counter[bytes](), 0
    for future in running:
        found, local = future.result()
        words.update(found)
        local_bytes += local
    for word, number in sorted(words.items(), key=lambda item: (-item[1], item[0]))[:10]:
        print(f"{number:>12,}  {word.decode(errors='replace')!r}")
    total = sum(task.end - task.start for task in tasks)
    print(f"{words.total():,} words, {len(words):,} distinct")
    print(f"{len(tasks):,} tasks on {len({urlsplit(one).hostname for one in placed})} machines")
    print(f"local reads: {local_bytes / max(total, 1):.0%} ({local_bytes:,} of {total:,} bytes)")


def local_cluster(addresses: list[str]) -> SpecCluster:
    """A scheduler on 127.0.0.1, and a worker process at each address. Dask has no authentication,
    and its HTTP servers listen on all interfaces unless they are given an address."""

    def listening(address: str) -> dict[str, object]:
        return {"host": address, "dashboard": False, "dashboard_address": f"{address}:0"}

    workers = {
        number: {"cls": Nanny, "options": {**listening(address), "nthreads": 1}}
        for number, address in enumerate(addresses)
    }
    scheduler = {"cls": Scheduler, "options": {**listening("127.0.0.1"), "port": 0}}
    return SpecCluster(workers, scheduler, silence_logs="WARNING")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("url", help="tidefs://host:port/path of a file or directory")
    where = parser.add_mutually_exclusive_group(required=True)
    where.add_argument("--scheduler", metavar="ADDRESS", help="a running Dask scheduler")
    where.add_argument("--start-workers", metavar="IP,IP...", help="loopback addresses")
    parser.add_argument("--task-mib", type=int, default=16, choices=range(1, 65), metavar="1..64")
    parser.add_argument("--anywhere", action="store_true", help="ignore the locations, to compare")
    options = parser.parse_args()
    with ExitStack() as stack:
        if options.scheduler:
            client = stack.enter_context(Client(options.scheduler))
        else:
            addresses = options.start_workers.split(",")
            client = stack.enter_context(Client(stack.enter_context(local_cluster(addresses))))
            client.wait_for_workers(len(addresses), timeout=60)
        try:
            run(client, options.url, options.task_mib * MIB, beside_data=not options.anywhere)
        except (OSError, ValueError) as error:
            sys.exit(f"word_count: {error}")


if __name__ == "__main__":
    main()
