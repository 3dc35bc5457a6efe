"""Serial round trips, requests and bytes of cold work on an ordinary user's distant mount.

    python tests/bench/round_trips.py [--rtt 20] [--only read,import] [-o OPTIONS] [--json]

Root sets up two private machines and a link of 10 Gbit/s. The cluster, the mount and the work run
as an ordinary user, with TLS. Each case gets a new mount.

"Serial" is the longest chain of request, reply, request. It includes connecting to the
chunkservers, and waits for TCP's windows. It is too high if background requests overlap with
computing, so use --rtt 100 on a busy machine.
"""

import argparse
import json
import os
import re
import sys
from collections.abc import Iterator
from contextlib import closing
from typing import Any

from tidefs.fs.limits import MIB
from tidefs.tests.bench import round_trips_cases
from tidefs.tests.bench.round_trips_cases import CASES
from tidefs.tests.deploy.private_machine import Machine
from tidefs.tests.mount.long_link import ADDRESSES, Link

BYTES_PER_S = 1_250_000_000
MTU = 65_000
"""The relay handles each packet in Python."""
TIMEOUT_S = 900


def measure(asked: argparse.Namespace) -> Iterator[tuple[str, dict[str, Any]]]:
    def run(machine: Machine, step: str, name: str) -> str:
        command = ("-P", round_trips_cases.__file__, step, name, asked.mib, asked.files)
        return machine.user(sys.executable, *command, timeout=TIMEOUT_S).stdout

    with (
        closing(Machine("office")) as office,
        closing(Machine("laptop")) as laptop,
        closing(Link(office, laptop, asked.rtt, BYTES_PER_S, MTU)) as link,
    ):
        sizes = ("--metaservers", 1, "--chunkservers", asked.replicas, "--replicas", asked.replicas)
        office.tidefs("up", "fs", *sizes, "--address", ADDRESSES["near"])
        added = office.tidefs("access", "add", "fs", "laptop", "--trusted").stdout
        source = re.findall(rf"\S+@{ADDRESSES['near']}\S*", added)[0]
        for machine in office, laptop:
            machine.user("mkdir", "m")
        office.tidefs("mount", "fs", "m")
        for name in asked.only:
            run(office, "prepare", name)
        office.tidefs("umount", "m")
        for name in asked.only:
            laptop.tidefs("mount", source, "m", *(["-o", asked.o] if asked.o else []))
            source = source.rpartition("@")[2]  # the machine is enrolled now
            before = link.counts()
            found = json.loads(run(laptop, "work", name))
            serial, moved = (now - then for now, then in zip(link.counts(), before, strict=True))
            laptop.tidefs("umount", "m")
            yield name, {"serial": serial, "bytes": moved, **found}


def main() -> None:
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("--rtt", type=int, default=20, help="the round-trip time in ms")
    parser.add_argument("--mib", type=int, default=48, help="the size of the large file")
    parser.add_argument("--files", type=int, default=160, help="the number of files of 100 KB")
    parser.add_argument("--replicas", type=int, default=1)
    parser.add_argument("--only", type=lambda names: names.split(","), default=[*CASES])
    parser.add_argument("-o", help="mount options")
    parser.add_argument("--json", action="store_true", help="JSON, with the requests by type")
    asked = parser.parse_args()
    if not CASES.keys() >= set(asked.only):
        parser.error(f"--only takes some of {','.join(CASES)}")
    if os.geteuid() != 0:
        parser.error("only root can set up the private machines")
    if asked.json:
        json.dump(dict(measure(asked)), sys.stdout)
        return
    sys.stdout.write("| case | serial | seconds | MiB | requests |\n|---|---:|---:|---:|---:|\n")
    for name, found in measure(asked):
        requests = sum(found["requests"].values())
        figures = f"{found['serial']} | {found['seconds']:.2f} | {found['bytes'] / MIB:.1f}"
        sys.stdout.write(f"| {name} | {figures} | {requests} |\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()
