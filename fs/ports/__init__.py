"""The four ports to the outside world, which let a whole cluster run in a simulator.

The ports are clock, randomness, disk and network. Each is a small Protocol with a real
implementation; the simulator has its own. Waiting is done with trio, whose clock is virtual in the
simulator, too. Written bytes are durable after a sync of their file, and names after a sync of
their directory. No network call blocks the process.

Begin with the contracts in `disk.py` and `network.py`. `real.py` builds the ports of a process that
runs outside the simulator.
"""

from collections.abc import Callable
from typing import NamedTuple

from .clock import Clock
from .disk import Disk
from .network import Network
from .randomness import Randomness


class Ports(NamedTuple):
    """The ports of a server or a mount. ``disk`` is rooted at its own directory."""

    clock: Clock
    randomness: Randomness
    disk: Disk
    network: Network
    may_send: Callable[[], bool] | None = None
    """Called before frames go to the network. False: they may contain wrong data, and their
    connection is closed instead."""
