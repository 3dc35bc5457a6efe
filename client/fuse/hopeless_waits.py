"""Ends the requests that wait for a silent member cluster in vain.

Nothing wakes such a request when its mount goes offline, or when its referral is removed or leads
to another cluster. After ESTALE, Linux resolves the path again (fs/namei.c, ``retry_estale``).
"""

import errno

import trio

from ...fs.errors import Code, TideError
from ...fs.limits import REFERRAL_WAIT_MS
from ..cache.dentries import path_in
from .dispatch import MS_PER_S, Dispatcher
from .member_roots import MemberMode
from .nodeids import mode_of, node_of
from .protocol.requests import NODEID
from .referrals import Referrals
from .served_mode import ServedMode

_WAIT_S = REFERRAL_WAIT_MS / MS_PER_S


class HopelessWaits:
    """Watches the requests of one mode of a member cluster."""

    def __init__(
        self, member: MemberMode, referrals: Referrals, home: ServedMode, dispatcher: Dispatcher
    ) -> None:
        self._member = member
        self._number = member.served.number
        self._referrals = referrals
        self._clusters = referrals.clusters
        self._home = home
        self._dispatcher = dispatcher
        self._requests = dispatcher.waiting

    async def end_forever(self) -> None:
        while True:
            await trio.sleep(_WAIT_S)
            if not self._clusters.is_silent(self._member.cluster) or not self._waiting():
                continue
            if self._member.is_offline:
                for unique in self._waiting():
                    self._dispatcher.fail(unique, TideError(Code.NOT_CACHED).errno)
            else:
                with trio.move_on_after(_WAIT_S):  # the mounted cluster may be silent too
                    await self._end_unlinked()

    def _waiting(self) -> dict[int, int]:
        """The inode of each request that may be cancelled, by unique id."""
        return {
            unique: request.header[NODEID]
            for unique, request in self._requests.items()
            if mode_of(node_of(request.header)) == self._number and not request.operation.outlives
        }

    async def _end_unlinked(self) -> None:
        """While another volume of the cluster is linked, only cached names tell which inodes are
        below an unlinked root."""
        cluster = self._member.cluster
        roots = dict(self._referrals.roots[cluster])
        unlinked = [
            inode
            for inode, root in roots.items()
            if await self._referrals.is_unlinked(self._home, root)
        ]
        if not unlinked:
            return
        is_last = len(unlinked) == len(self._referrals.roots[cluster])
        known = {} if is_last else self._clusters.places(cluster)
        places = {inode: place for inode, place in known.items() if inode not in roots}
        for unique, inode in self._waiting().items():
            if is_last or path_in(places, inode, 0)[0] in unlinked:
                self._dispatcher.fail(unique, errno.ESTALE)
