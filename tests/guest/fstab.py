"""The cluster and the data of the guest tests that mount from fstab."""

from tidefs.tests.guest.disks import HOST

SOURCE, CLUSTER = f"{HOST}:7000", "/var/lib/tidefs/cluster"
DATA = "".join(f"{number}\n" for number in range(1, 160_001)).encode()
"""It fits in one write. A second write could wait while the first is being sent."""
