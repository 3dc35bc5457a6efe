"""Set-ups for a reintegration that meets another writer or a quota."""

import trio
from tidefs.client.coda.disconnected.volumes import put_volume_roots
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.volumes import CreateVolume, Settings

from .conftest import set_quota
from .merge_table import play

FILES = ("/full/f", "/full/objects/loose", "/free/f", "/free/d/f", "/free/db", "/free/db-wal")
LARGE = bytes(range(1, 251)) * 100


class Calls(list):
    """A request list that sets ``there`` after ``left`` more requests."""

    def __init__(self):
        super().__init__()
        self.left = 0
        self.there = trio.Event()

    def append(self, request):
        super().append(request)
        self.left -= 1
        if not self.left:
            self.there.set()


async def leave(anna):
    """Disconnect from two volumes, and return the one that then gets a quota."""
    full, free = (
        anna.cluster.apply(CreateVolume(name, ROOT, name.encode(), 0o755, 0, 0, Settings())).root
        for name in ("full", "free")
    )
    await play(anna, [("mkdir", "/full/objects"), ("mkdir", "/free/d")])
    await play(anna, [("put", path, b"old") for path in FILES])
    put_volume_roots(anna.local.tree, [full, free])
    await anna.leave()
    set_quota(anna, full, bytes_max=2_000)
    return full
