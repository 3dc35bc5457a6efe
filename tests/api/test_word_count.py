"""The Dask example, with chunkservers and workers on distinct loopback addresses."""

import json
import re
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from random import Random

import pytest
import tidefs
from tidefs.deploy.local_cluster.tcp_ports import free_ports
from tidefs.fs.limits import CHUNK_BYTES, MIB
from tidefs.tests.live_cluster import TIDEFS, call, issue_identities
from tidefs.tests.tidy.packages import ROOT
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.full

EXAMPLE = ROOT / "docs/examples/word_count.py"
MACHINES = {"127.0.0.2": "alpha", "127.0.0.3": "beta", "127.0.0.4": "gamma", "127.0.0.5": "delta"}
REPLICAS = 2

PROGRAM = """
import io, itertools, sys
import psutil
from distributed import Client

if __name__ == "__main__":
    example, url, *addresses = sys.argv[1:]
    sys.path.insert(0, example.rpartition("/")[0])
    from word_count import local_cluster, run, words_in

    for text in map(bytes, itertools.product(b"a ", repeat=7)):
        for step in (1, 2, 3):
            ranges = [(at, min(at + step, 7)) for at in range(0, 7, step)]
            assert sum((words_in(io.BytesIO(text), *one) for one in ranges), []) == text.split()
    with local_cluster(addresses) as cluster, Client(cluster) as client:
        client.wait_for_workers(len(addresses))
        for process in [psutil.Process(), *psutil.Process().children(recursive=True)]:
            for one in process.net_connections("tcp"):
                assert one.laddr.ip.startswith("127."), one
        run(client, url, 16 << 20, beside_data=False)
"""


@pytest.fixture
def address(tmp_path, monkeypatch):
    """A metaserver, and a chunkserver on each machine."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    meta, *ports = free_ports(1 + len(MACHINES))
    address = f"127.0.0.1:{meta}"

    def config(number, host, listen, **more):
        values = {"cluster": "words", "server": number, "host": host, "listen": [f"tcp:{listen}"]}
        values |= {"data": f"{tmp_path}/{host}", "ready_file": f"{tmp_path}/{host}.ready", **more}
        path = tmp_path / f"{host}.toml"
        path.write_text("".join(f"{key} = {json.dumps(one)}\n" for key, one in values.items()))
        return path

    first = config(1, "meta", address, replicas=REPLICAS, move_rate="0")
    with first.open("a") as file:
        file.write(f'members = [{{server = 1, host = "meta", addresses = ["tcp:{address}"]}}]\n')
    call("metaserver", "--config", first, "--format")
    commands = [["metaserver", "--config", first]]
    for (ip, host), port in zip(MACHINES.items(), ports, strict=True):
        path = config(port, host, f"{ip}:{port}", metaservers=[f"tcp:{address}"], scrub="0")
        commands.append(["chunkserver", "--config", path])
    issue_identities(tmp_path / "secrets", *(words[-1] for words in commands))
    with ExitStack() as stack:
        log = stack.enter_context((tmp_path / "log").open("w"))
        servers = []
        for words in commands:
            servers.append(stack.enter_context(subprocess.Popen([*TIDEFS, *words], stderr=log)))
            stack.callback(servers[-1].kill)

        def are_ready():
            assert all(one.poll() is None for one in servers), (tmp_path / "log").read_text()
            return len(list(tmp_path.glob("*.ready"))) == len(servers)

        wait_until(are_ready)
        wait_until(lambda: chunkservers_up(address) == len(MACHINES))
        yield address


def chunkservers_up(address):
    status = json.loads(call("status", address, "--json", check=False).stdout)
    return sum(one["role"] == "chunkserver" and one["state"] == "up" for one in status["servers"])


def report_of(*arguments):
    """The counts that the example prints, and its local bytes."""
    done = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    sys.stdout.write(done.stdout)
    plain = done.stdout.replace(",", "")
    counts = {word.encode(): int(n) for n, word in re.findall(r"(\d+)  '(\w+)'", plain)}
    return counts, int(re.search(r"local reads: \d+% \((\d+) of", plain)[1])


def test_words_are_counted_once_and_beside_their_chunks(address):
    words = [
        letter.encode() * length
        for letter, length in zip("abcde", (1, 5, 97, 211, 499), strict=True)
    ]
    block = b" ".join(Random(1).choices(words, k=5_000)) + b"\n"
    large = bytearray(block * (CHUNK_BYTES // len(block) + 8))
    large[CHUNK_BYTES - 5 : CHUNK_BYTES + 5] = b" crossing "
    texts = [bytes(large), *[block * (8 * MIB // len(block))] * 7]
    url, expected = f"tidefs://{address}/books", Counter()
    with tidefs.connect(address) as fs:
        fs.mkdir("books")
        for number, text in enumerate(texts):
            fs.put(f"books/{number}", text)
            expected.update(text.split())
        ranges = [one for entry in fs.scandir("books") for one in fs.locations(entry.path)]
    assert {len(one.hosts) for one in ranges} == {REPLICAS}
    total = sum(map(len, texts))

    # Any three of the four machines have a replica of every chunk.
    three = list(MACHINES)[:3]
    assert report_of(EXAMPLE, url, "--start-workers", ",".join(three)) == (expected, total)

    # The share is measured: it falls for a worker that is not beside every chunk.
    ip = min(MACHINES, key=lambda ip: sum(MACHINES[ip] in one.hosts for one in ranges))
    near = sum(one.length for one in ranges if MACHINES[ip] in one.hosts)
    assert near < total
    assert report_of("-c", PROGRAM, EXAMPLE, url, ip) == (expected, near)
