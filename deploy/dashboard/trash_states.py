"""Reads the retention and the version of the trash of volumes, with one request for each."""

from collections.abc import Iterable
from functools import partial

from ...fs.codec import decode
from ...fs.errors import Code, TideError
from ...fs.messages.meta import GetXattr
from ...fs.messages.trash import STATE_XATTR, TrashState
from ...fs.snapshot_inodes import TRASH, inode_in
from ..admin.leader.batching import RequestSender
from ..admin.tasks import run_all

_UNREADABLE = (Code.STALE_HANDLE, Code.ACCESS_DENIED, Code.NOT_SUPPORTED)


async def trash_states(leader: RequestSender, roots: Iterable[int]) -> dict[int, TrashState]:
    """The states by the roots of the volumes. Omits a volume that was removed or has moved, or
    whose trash this machine may not read."""
    found: dict[int, TrashState] = {}

    async def read(root: int) -> None:
        try:
            reply = await leader.call(GetXattr(inode_in(TRASH, root), STATE_XATTR))
        except TideError as error:
            if error.code not in _UNREADABLE:
                raise
        else:
            found[root] = decode(TrashState, reply.value)

    await run_all([partial(read, root) for root in roots])
    return found
