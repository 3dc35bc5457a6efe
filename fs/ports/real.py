"""The ports of a process that runs outside the simulator."""

from . import Ports
from .clock import RealClock
from .disk_real import RealDisk
from .network_real import RealNetwork
from .randomness import RealRandomness


def real_ports(directory: str = "/") -> Ports:
    """The real clock, randomness and network, and the disk below ``directory``."""
    return Ports(RealClock(), RealRandomness(), RealDisk(directory), RealNetwork())
