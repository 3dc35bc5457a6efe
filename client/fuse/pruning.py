"""Limits the number of inodes that the kernel caches, and with it the client's records of them.

The client must retain its record of an inode until the kernel sends FORGET. Left alone, the kernel
does so only when memory is short. The notification PRUNE makes it drop the names of an inode that
nothing uses, and the inode with them (fs/fuse/inode.c, ``fuse_try_prune_one_inode``). An inode that
is open, has an inotify watch or has cached children remains. A *pass* tries each inode once, so
that such inodes do not fill every batch.
"""

from collections.abc import Collection

from ...fs.limits import KERNEL_INODES_MAX, KERNEL_INODES_STEP
from .dispatch import Dispatcher
from .notifications import KernelNotifier

BATCH_MAX = 8 * KERNEL_INODES_STEP
"""``limit`` is called after every KERNEL_INODES_STEP new inodes. A batch is larger, so that the
kernel's inodes get fewer even if most of a batch remain."""


class Pruner:
    """Asks the kernel to forget the oldest inodes. Each consistency mode of a mount has one."""

    def __init__(self, kernel: KernelNotifier, dispatcher: Dispatcher) -> None:
        self._kernel = kernel
        self._dispatcher = dispatcher
        self._pass: list[int] = []
        """The inodes that this pass has yet to try, the oldest last."""
        self._is_sending = False

    def limit(self, inodes: Collection[int]) -> None:
        """Start to prune if the kernel has too many ``inodes``. They must iterate in the order in
        which the kernel received them."""
        excess = min(len(inodes) - KERNEL_INODES_MAX, BATCH_MAX)
        if excess <= 0 or self._is_sending or not self._kernel.can_prune:
            return
        if not self._pass:
            self._pass = list(inodes)[::-1]
        batch: list[int] = []
        while self._pass and len(batch) < excess:
            if (inode := self._pass.pop()) in inodes:
                batch.append(inode)
        self._is_sending = True
        self._dispatcher.nursery.start_soon(self._send, batch)

    async def _send(self, inodes: list[int]) -> None:
        await self._kernel.prune(inodes)
        self._is_sending = False
