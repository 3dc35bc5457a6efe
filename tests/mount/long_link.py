"""A link of 1 Mbit/s with a long round trip between two private machines.

This file also runs as the relay between two TUN devices (Documentation/networking/tuntap.rst in
Linux), since not every kernel has tc-netem(8).
"""

import fcntl
import heapq
import os
import select
import struct
import subprocess
import sys
import time
from contextlib import suppress

BYTES_PER_S = 125_000
QUEUE_S = 0.5
"""A packet that would wait longer for its turn is dropped."""
ADDRESSES = {"near": "10.77.0.1", "far": "10.77.0.2"}
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000


class Link:
    """Joins two machines that have networks of their own."""

    def __init__(self, near, far, round_trip_ms):
        inside = ["nsenter", "--target", near.pid, "--net"]
        self._relay = subprocess.Popen(
            [*inside, sys.executable, "-I", __file__, str(round_trip_ms)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
        )
        try:
            self.set(is_up=True)
            subprocess.run([*inside, "ip", "link", "set", "far", "netns", far.pid], check=True)
            for machine, (device, address) in zip((near, far), ADDRESSES.items(), strict=True):
                machine.root("ip", "address", "add", f"{address}/24", "dev", device)
                machine.root("ip", "link", "set", device, "up")
        except BaseException:
            self.close()
            raise

    def set(self, *, is_up):
        """A link that is down drops all packets silently."""
        self._relay.stdin.write(bytes([is_up]))
        assert self._relay.stdout.read(1), "the relay has ended"

    def close(self):
        self._relay.communicate()


def _device(name):
    descriptor = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(descriptor, TUNSETIFF, struct.pack("16sH", name.encode(), IFF_TUN | IFF_NO_PI))
    return descriptor


def _relay(delay_s):
    """Forward packets until the standard input ends."""
    near, far = map(_device, ADDRESSES)
    other, free_s = {near: far, far: near}, {near: 0.0, far: 0.0}
    in_flight, is_up = [], False
    while True:
        wait_s = max(0, in_flight[0][0] - time.monotonic()) if in_flight else None
        for ready in select.select([0, near, far], [], [], wait_s)[0]:
            data, now_s = os.read(ready, 1 << 16), time.monotonic()
            if not data:
                return
            if ready == 0:
                is_up = bool(data[0])
                os.write(1, data)
            elif is_up and free_s[ready] < now_s + QUEUE_S:
                free_s[ready] = max(free_s[ready], now_s) + len(data) / BYTES_PER_S
                heapq.heappush(in_flight, (free_s[ready] + delay_s, other[ready], data))
        while in_flight and in_flight[0][0] <= time.monotonic():
            with suppress(OSError):  # the device is not up yet
                os.write(*heapq.heappop(in_flight)[1:])


if __name__ == "__main__":
    _relay(int(sys.argv[1]) / 2000)
