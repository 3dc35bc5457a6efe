"""The requests and the memory of a mirror's round, as the tree and the changes grow.

Fails if ten changes cost 20 % more requests in a tenfold tree, or tenfold changes twice the memory.
"""

import subprocess
import sys
from functools import partial

import click
import tidefs
from tidefs import admin
from tidefs.deploy.admin.leader.session import in_session
from tidefs.deploy.admin.leader.target import Target
from tidefs.deploy.admin.tasks import run_all
from tidefs.fs.attributes import Kind
from tidefs.fs.messages.meta import Create
from tidefs.tests.live_cluster import LiveCluster, temporary_stage

MEASURED = """if True:
    import re, sys, time
    from tidefs.client.servers.counters import Counters
    from tidefs.deploy.cli.dispatch import tidefs as main

    requests = 0

    def count(self, request):
        global requests
        requests += 1

    Counters.count_request = count
    main(sys.argv[1:], standalone_mode=False)
    peak_kib = re.search(r"VmHWM:\\s*(\\d+)", open("/proc/self/status").read())[1]
    print(requests, int(peak_kib) >> 10, round(time.process_time()))
"""


def measure(source, target, files):
    """The peak memory for new files in one directory, and then the requests for ten changes."""
    name = f"v{files}"

    def run():
        words = [sys.executable, "-c", MEASURED, "mirror", "run", source, target, "--volume", name]
        return [*map(int, subprocess.check_output(words).split())]

    with admin.connect(source) as cluster:
        root = cluster.create_volume(name).inode
    run()
    new = [
        Create(root, b"%d" % number, Kind.FILE, 0o666, 0, 0, 0, True, False)
        for number in range(files)
    ]
    in_session(
        Target(str(source)),
        lambda leader: run_all([partial(leader.call, create) for create in new]),
    )
    _, peak_mib, cpu_s = run()
    with tidefs.connect(source, volume=name) as fs:
        for number in range(0, files, files // 10):
            with fs.open(f"/{number}", "wb") as file:
                file.write(b"changed")
    requests = run()[0]
    click.echo(
        f"{files:,} files: {peak_mib} MiB, {cpu_s} s of CPU; ten changes: {requests} requests"
    )
    return peak_mib, requests


@click.command(help=__doc__)
@click.argument("sizes", type=click.IntRange(min=10), nargs=-1)
def main(sizes):
    with temporary_stage() as directory:
        both = [LiveCluster(directory / name).start().directory for name in "ab"]
        found = {
            files: measure(*both, files) for files in sizes or (2_000, 10_000, 20_000, 100_000)
        }
    for files, (peak_mib, requests) in found.items():
        if larger := found.get(10 * files):
            assert larger[0] <= 2 * peak_mib
            assert larger[1] <= 1.2 * requests


if __name__ == "__main__":
    main()
