"""Two ordinary users who share a secured cluster: one at the servers, one behind a long link."""

import json
import logging
import re
from contextlib import closing, contextmanager

from tidefs.tests.deploy.private_machine import Machine
from tidefs.tests.mount.long_link import ADDRESSES, Link

log = logging.getLogger(__name__)

ROUND_TRIP_MS = 10
BYTES_PER_S = 12_500_000


class Colleagues:
    """Each machine has its mount on ``files``. That of the office has the default options."""

    def __init__(self, office, laptop, link, options):
        self.office, self.laptop, self.link = office, laptop, link
        address = ADDRESSES["near"]
        office.tidefs("up", "fs", "--metaservers", 1, "--chunkservers", 1, "--address", address)
        for machine in (office, laptop):
            machine.user("mkdir", "files")
        office.tidefs("mount", "fs", "files")
        added = office.tidefs("access", "add", "fs", "laptop", "--trusted").stdout
        invitation = re.search(rf"\S+@{address}\S*", added)[0]
        self.source = invitation.rpartition("@")[2]
        laptop.tidefs("mount", invitation, "files", *options)

    def client_pid(self):
        """The process of the laptop's mount, in the pid namespace of that machine."""
        (path,) = self.laptop.directory.glob("run/tidefs/mount-*.json")
        return json.loads(path.read_text())["pid"]

    def record(self):
        """The changes in the record of the laptop."""
        caches = json.loads(self.laptop.tidefs("salvage", "--json").stdout)["caches"]
        return [change for cache in caches for change in cache["record"]]


@contextmanager
def open_colleagues(*options):
    """``options``: for the laptop's mount."""
    with (
        closing(Machine("office")) as office,
        closing(Machine("laptop")) as laptop,
        closing(Link(office, laptop, ROUND_TRIP_MS, BYTES_PER_S)) as link,
    ):
        try:
            yield Colleagues(office, laptop, link, options)
        finally:
            for path in laptop.directory.glob("*/tidefs/**/*.log"):
                log.warning("%s:\n%s", path.name, path.read_text())
