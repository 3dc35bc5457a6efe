"""The four ports to the outside world: clock, randomness, disk, network.

Each is a small Protocol with a real implementation; the simulator has its own. Waiting is done
with trio, whose clock is virtual in the simulator, too.
"""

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
