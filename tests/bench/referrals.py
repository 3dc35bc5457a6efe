"""How the load of the busiest leader falls if one namespace is divided among several clusters.

    python tests/bench/referrals.py [--files 200] [--rounds 5] [--callers 1,4,16] [--idle 1000]

One connection of the Python API creates, examines, renames and removes files, evenly in four
volumes. These are in one cluster without referrals, or in a home and one or three member clusters.
The layouts take turns, and each figure is the median of the rounds. The exit code is 1 if a ratio
exceeds its limit. The last line is the cost of the sessions that every client has in the home.
"""

import argparse
import sys
from statistics import median

import click
import tidefs
import trio
from growth_sessions import open_lease_holder
from tidefs.fs.access.keyring import client_network
from tidefs.fs.limits import LEADER_REFRESH_MS, SESSION_KEEPALIVE_MS
from tidefs.fs.messages.meta import KeepAlive
from tidefs.fs.messages.raft import GetMember
from tidefs.fs.ports.real import real_ports
from tidefs.tests.api.linking import create_volume, link
from tidefs.tests.api.urls import address_of
from tidefs.tests.bench.measuring import cpu_ns
from tidefs.tests.live_cluster import LiveCluster, temporary_stage

LIMITS = {1: 1.0, 2: 0.6, 4: 0.35}
VOLUMES = 4
OPERATIONS_PER_FILE = 4
CONTENTS = bytes(range(250)) * 8


def divide(clusters):
    home = clusters[0]
    for number in range(VOLUMES):
        name, cluster = f"of{len(clusters)}-{number}", clusters[number % len(clusters)]
        if cluster is home:
            create_volume(home, name, f"/{name}")
        else:
            link(home, cluster, name, f"/{name}")


async def work(fs, paths):
    for path in paths:
        async with await fs.open(path, "xb") as file:
            await file.write(CONTENTS)
        assert (await fs.stat(path)).st_size == len(CONTENTS)
        await fs.rename(path, f"{path}.done")
        await fs.remove(f"{path}.done")


async def busiest_us(home, leaders, files, callers):
    """The CPU time of the busiest leader for each operation in any cluster."""
    paths = [f"/of{len(leaders)}-{number % VOLUMES}/{number}" for number in range(files)]
    async with tidefs.connect_async(home.directory) as fs:
        await work(fs, paths[:VOLUMES])
        before = {pid: cpu_ns(pid) for pid in leaders}
        async with trio.open_nursery() as nursery:
            for first in range(callers):
                nursery.start_soon(work, fs, paths[first::callers])
        return (
            max(cpu_ns(pid) - before[pid] for pid in leaders) / 1000 / files / OPERATIONS_PER_FILE
        )


async def repeat(peer, request, every_ms):
    while True:
        await peer.call(request)
        await trio.sleep(every_ms / 1000)


async def idle_us(address, leader, sessions):
    """The leader's CPU time per second for the two periodic requests of a session."""
    period_s, ports = SESSION_KEEPALIVE_MS / 1000, real_ports()
    ports = ports._replace(network=client_network(ports))
    async with trio.open_nursery() as nursery:
        for _ in range(sessions):
            holder = await open_lease_holder(ports, address, nursery)
            nursery.start_soon(repeat, holder.peer, KeepAlive(holder.session), SESSION_KEEPALIVE_MS)
            nursery.start_soon(repeat, holder.peer, GetMember(), LEADER_REFRESH_MS)
            await trio.sleep(period_s / sessions)
        before = cpu_ns(leader)
        await trio.sleep(2 * period_s)
        nursery.cancel_scope.cancel()
        return (cpu_ns(leader) - before) / 1000 / (2 * period_s) / sessions


def compare(layouts, callers, options, *, grows):
    """Print a row, and return whether it is within the limits. ``grows``: each cluster adds
    callers and files, as when a namespace is divided to serve more users."""
    leaders = {size: [cluster.leader() for cluster in layouts[size]] for size in LIMITS}
    factor = {size: size if grows else 1 for size in LIMITS}
    rounds = [
        {
            size: trio.run(
                busiest_us,
                layouts[size][0],
                leaders[size],
                options.files * factor[size],
                callers * factor[size],
            )
            for size in LIMITS
        }
        for _ in range(options.rounds)
    ]
    ratios = {size: median(costs[size] / costs[1] for costs in rounds) for size in LIMITS}
    cells = [
        f"{median(costs[size] for costs in rounds):,.0f} µs ({ratios[size]:.2f})" for size in LIMITS
    ]
    where = "for each cluster" if grows else "in all"
    click.echo(f"| {callers} {where} | {' | '.join(cells)} |")
    return all(ratios[size] <= limit for size, limit in LIMITS.items())


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--files", type=int, default=200)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--callers", default="1,4,16")
    parser.add_argument("--idle", type=int, default=1000)
    options = parser.parse_args()
    with temporary_stage() as top:
        alone, *linked = (LiveCluster(top / f"c{number}").start() for number in range(5))
        layouts = {1: [alone], 2: linked[:2], 4: linked}
        for clusters in layouts.values():
            divide(clusters)
        click.echo(
            "| concurrent calls | 1 cluster | 2 clusters | 4 clusters |\n|---:|---:|---:|---:|"
        )
        passed = [
            compare(layouts, int(callers), options, grows=grows)
            for grows in (False, True)
            for callers in options.callers.split(",")
        ]
        if options.idle:
            each_us = trio.run(idle_us, f"tcp:{address_of(alone)}", alone.leader(), options.idle)
            click.echo(f"\nEach of {options.idle:,} idle sessions: {each_us:.0f} µs per second")
    if not all(passed):
        sys.exit(f"a ratio exceeds its limit; by the number of clusters, the limits are {LIMITS}")


if __name__ == "__main__":
    main()
