"""A real mount with kernel caching disabled and a time to live of one hour in the client.

    python tests/bench/distrusted_mount.py ADDRESS MOUNTPOINT

Every stat reaches the client, and none reaches a server. Prints "ready" when it is mounted, and
serves until it is unmounted.
"""

import os
import sys

import trio
from tidefs.client.cache.attributes import Cached
from tidefs.client.client import Identity, open_client
from tidefs.client.fuse.choice import MountTarget, open_driver
from tidefs.client.modes import DEFAULT_MODE, Validity, ValidityBasis, mode_named
from tidefs.client.options import DriverName, MountOptions
from tidefs.fs.ports import Ports
from tidefs.fs.ports.clock import RealClock
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.fs.ports.network_real import RealNetwork
from tidefs.fs.ports.randomness import RealRandomness
from tidefs.fs.process.process import tune_memory

HOUR_MS = 3_600_000


async def serve(address: str, point: str) -> None:
    """Mount, print "ready", and serve until unmounted."""
    tune_memory()
    setattr(Cached, "trust_ms", lambda cached, now_ns: 0)  # noqa: B010 - the kernel's TTL
    trust = Validity(ValidityBasis.UNTIL, HOUR_MS, HOUR_MS)
    mode = mode_named(DEFAULT_MODE)._replace(entries=trust, attributes=trust)
    options = MountOptions(mode=mode, driver=DriverName.KERNEL)
    ports = Ports(RealClock(), RealRandomness(), RealDisk("/"), RealNetwork())
    async with trio.open_nursery() as nursery:
        client = await open_client(
            ports, Identity([address], "bench", os.getpid()), options, nursery
        )
        driver, client.vfs.kernel = open_driver(
            DriverName.KERNEL, client.vfs, MountTarget(point, "bench", options)
        )
        sys.stdout.write("ready\n")
        sys.stdout.flush()
        await driver.serve_forever()
        await client.close()


if __name__ == "__main__":
    trio.run(serve, sys.argv[1], sys.argv[2])
