"""The label of a disk: what its identity file states besides the cluster."""

from typing import NamedTuple

from ...fs.errors import Code, TideError
from ...fs.ports.disk import Disk
from ...fs.ports.randomness import Randomness
from ...fs.process.identity import ADOPTED_BY, IDENTITY, read_identity, toml_value
from ...fs.rpc.handshake import Identity
from .table import FIRST_ID


class Label(NamedTuple):
    """``creator``: the chunkserver that formatted the disk, whose id is in all journal records,
    even after an adoption. ``owner``: the only chunkserver that may open the disk."""

    id: str
    creator: int
    owner: int

    def lines(self) -> list[str]:
        """The additional lines for the identity file of the creator."""
        adoption = [f"{ADOPTED_BY} = {self.owner}"] if self.owner != self.creator else []
        return [f"disk = {toml_value(self.id)}", *adoption]


def new_label(randomness: Randomness, server: int) -> Label:
    """The label for an empty disk."""
    return Label(f"{1 + randomness.below((1 << 63) - 1):016x}", server, server)


async def read_label(
    disk: Disk, identity: Identity, path: str, *, any_server: bool = False
) -> Label:
    """Like ``read_identity``, but raises NO_ENTRY if there is no identity file."""
    found = await read_identity(disk, identity, path, any_server=any_server)
    if found is None:
        raise TideError(Code.NO_ENTRY, "no identity file: the disk is unmounted, or emptied")
    creator = found.get("server")
    owner = found.get(ADOPTED_BY, creator)
    if not (isinstance(creator, int) and isinstance(owner, int)):
        raise TideError(Code.CORRUPT, f"{path}/{IDENTITY} names no server")
    return Label(str(found.get("disk", FIRST_ID)), creator, owner)
