"""The built-in driver, which speaks the kernel's FUSE protocol on /dev/fuse.

    kernel_driver.py        life cycle: negotiate, serve, shut down
    loop.py                 reads requests
    dispatch.py             answers requests, immediately or by a task; interrupts
    operations.py           the table: decode a request, call its handler, encode the reply
    handlers/               one handler for each opcode, which calls the vfs and the steps below
    served_mode.py          what the handlers of one consistency mode share
    notifications.py        sends invalidations to the kernel
    invalidation.py         keeps the kernel's caches coherent under leases
    barriers.py             expires names, behind a barrier for each directory
    page_invalidation.py    drops pages and listings
    file_sizes.py           raises the kernel's size of a file
    kernel_cache.py         what the kernel may have cached
    pruning.py              limits the number of inodes that the kernel caches
    offsets.py              the position of a reader in a directory without a handle
    unprocessed_replies.py  the threads that an invalidation must wait for
    callers.py              inspects the thread that sent a request
    owners.py               repeats the checks that may have used an old owner or mode
    fencing.py              refuses the changes of a process that has lost a lock
    timed_caches.py         expires what the kernel caches for a time to live
    mappings.py             shared mappings alongside direct I/O
    dirty_pages.py          writes back the stores to mappings, before a stop
    paged_reads.py          reads on kernels that cannot combine the two
    passthrough.py          files that the kernel reads directly
    nodeids.py              several node ids for one inode
    st_ino.py               the inode numbers that programs see
    directory_modes.py      per-directory consistency modes
    referrals.py            lookups that lead to a member cluster
    member_roots.py         the requests that an unreachable member cluster must not block
    hopeless_waits.py       ends the requests that wait for a member cluster in vain
    takeover.py             passes the connection to another process
    blocked_requests.py     the requests that it passes on unanswered
    device.py               reads and writes on /dev/fuse, and their errors
    logged_device.py        the device of a mount with an access log
    protocol/               the messages

`handlers/` is the place to start: each handler names the steps of its request.
"""

import logging
from collections.abc import Callable
from typing import NamedTuple

import trio

from ...fs.errors import Code, TideError
from ...fs.ids import ROOT
from ..options import MountOptions
from ..vfs.interface import FileSystem
from . import dirty_pages
from .attach import detach
from .device import Device, UnmountedError
from .directory_modes import DirectoryModes, OpenMode
from .dispatch import Operation
from .logged_device import AccessFormat, AccessSink, LoggedDevice
from .loop import Loop
from .member_roots import MemberClusters
from .notifications import KernelNotifier
from .passthrough import Passthrough
from .protocol import replies
from .protocol.negotiation import MINOR_PRUNE, Negotiated, NegotiationError, init_reply, negotiate
from .protocol.opcodes import InitFlag, Opcode
from .protocol.requests import Arguments, Header
from .served_mode import ServedMode
from .st_ino import live_st_ino_of, st_ino_of
from .sync_extents import SyncExtent, SyncExtents

log = logging.getLogger(__name__)


class MountTarget(NamedTuple):
    """What to mount where. ``name`` appears in the mount table. ``root`` is the inode at the mount
    point. ``open_mode`` opens per-directory consistency modes; with None they are ignored."""

    point: str
    name: str
    options: MountOptions
    root: int = ROOT
    open_mode: OpenMode | None = None
    access_log: AccessSink | None = None
    may_skip_opens: bool = False
    """Whether the kernel may open directories, and the files of a snapshot, without a request."""
    clusters: MemberClusters | None = None
    """None: referrals are not followed."""
    sync_extent: SyncExtent | None = None
    """Replaces the file system's ``fsync`` on a mount that records its calls."""


class KernelDriver:
    """Serves a mount point through a /dev/fuse descriptor that is already mounted on it.

    ``caches`` is the vfs's interface to the kernel's caches.
    """

    def __init__(
        self, device: int, file_system: FileSystem, target: MountTarget, *, skips_opens: bool
    ) -> None:
        """``device`` is a descriptor that ``serve_forever`` closes on exit. ``skips_opens``: the
        kernel opens directories, and the files of a snapshot, without a request."""
        mode = target.options.mode
        is_snapshot = bool(target.options.snapshot)
        numbering = live_st_ino_of if is_snapshot else st_ino_of
        self.negotiated: Negotiated | None = None
        self.mode = mode
        self._wants_passthrough = target.options.read_only or is_snapshot
        self.descriptor = device
        formats = AccessFormat(target.root, numbering)
        if target.access_log is None:
            self._device = Device(device)
        else:
            self._device = LoggedDevice(device, target.access_log, formats)
        self._point = target.point
        self._detached = False
        self._serving = trio.CancelScope()
        self._refusal: TideError | None = None
        self.loop = Loop(self._device, file_system.counters, target.root)
        dispatcher = self.dispatcher = self.loop.dispatcher
        self.caches = KernelNotifier(device, dispatcher)
        self._passthrough = (
            Passthrough(self._device, self.caches) if mode.session_semantics else None
        )
        self.modes = DirectoryModes(dispatcher, device, target.open_mode, target.clusters)
        formats.of_members = self.modes.numberings
        self.own_mode = ServedMode(
            file_system,
            self.caches,
            dispatcher,
            modes=self.modes if target.open_mode or target.clusters else None,
            leases=mode.leases,
            session_semantics=mode.session_semantics,
            numbering=numbering,
            passthrough=self._passthrough,
            opens_directories=not skips_opens,
            is_immutable=skips_opens and is_snapshot,
        )
        self.modes.add(mode.name, self.own_mode)
        if target.sync_extent is not None:
            SyncExtents(dispatcher.tables[0], target.sync_extent).guard()
        dispatcher.tables[0] |= {
            Opcode.INIT: Operation(self._init, init_reply),
            Opcode.DESTROY: Operation(lambda header, arguments: None, replies.done),
            Opcode.INTERRUPT: Operation(self._interrupt, None),
        }

    def _init(self, header: Header, arguments: Arguments) -> Negotiated:
        try:
            negotiated = negotiate(*arguments, passthrough=self._passthrough is not None)
        except NegotiationError as error:
            self._refusal = TideError(Code.NOT_SUPPORTED, str(error))
            self._detached = True  # the caller gets this error, unmounts and tries another driver
            self._serving.cancel()
            raise self._refusal from None
        self.use(negotiated)
        return negotiated

    def use(self, negotiated: Negotiated) -> None:
        """Adapt to the result of INIT."""
        self.negotiated = negotiated
        self.caches.can_expire = InitFlag.HAS_EXPIRE_ONLY in self.negotiated.flags
        self.caches.can_prune = negotiated.minor >= MINOR_PRUNE
        if InitFlag.DIRECT_IO_ALLOW_MMAP not in negotiated.flags:
            self.own_mode.use_page_cache()
        if self._passthrough is not None and InitFlag.PASSTHROUGH in self.negotiated.flags:
            self._passthrough.enabled = self.caches.reads_files = self._wants_passthrough
        log.info("the kernel speaks FUSE 7.%d: %s", self.negotiated.minor, self.negotiated.flags)

    @property
    def limits(self) -> str:
        """The guarantees that this kernel prevents, in one line; empty if there are none."""
        if not self.own_mode.mappings.through_pages:
            return ""
        split = ""
        if self.mode.leases and not self.mode.session_semantics:
            split = "other machines can see a write to an O_RDWR file in two parts, and "
        return (
            f"before Linux 6.6, {split}files that are open for appending"
            " have no shared mappings (docs/spec/kernels.md)"
        )

    @property
    def served_modes(self) -> list[ServedMode]:
        """The mount's own mode, and the per-directory modes so far."""
        return list(self.modes.by_number.values())

    def _interrupt(self, header: Header, arguments: Arguments) -> None:
        self.dispatcher.interrupt(arguments[0])

    async def serve_forever(self, resume: Callable[[], None] | None = None) -> None:
        """Serve the kernel until it unmounts or ``unmount`` is called, then finish the requests
        that must complete. After a takeover, ``resume`` is called before the first request is read.

        Raises NOT_SUPPORTED if the first request shows that the kernel is too old.
        """
        async with trio.open_nursery() as outliving:
            self.dispatcher.outliving = outliving
            try:
                await self._serve(resume)
            finally:
                self._device.close()
                if self._serving.cancelled_caught and not self._detached:
                    self._detach()
        if self._refusal is not None:
            raise self._refusal

    async def _serve(self, resume: Callable[[], None] | None) -> None:
        async with trio.open_nursery() as nursery:
            self.dispatcher.nursery = nursery
            for served in self.served_modes:
                nursery.start_soon(served.caches.send_forever)
            for member in self.modes.members.values():
                self.modes.watch(member)
            try:
                if resume is not None:
                    resume()
                with self._serving:
                    await self.loop.run()
            except UnmountedError as reason:
                log.debug("%s: %s", self._point, reason)
            finally:
                nursery.cancel_scope.cancel()
                self.dispatcher.abandon()
                await self._refuse_until_quiet()

    async def _refuse_until_quiet(self) -> None:
        """Refuse all requests until the notifications in flight are sent. A notification may block
        until a request is answered, so its thread, and with it the connection, would otherwise
        never end."""
        dispatcher = self.dispatcher
        dispatcher.refuses = True
        self.loop.resume()
        with trio.CancelScope(shield=True):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._refuse)
                for served in self.served_modes:
                    await served.caches.close()
                nursery.cancel_scope.cancel()

    async def _refuse(self) -> None:
        try:
            await self.loop.run()
        except UnmountedError:
            return

    def _detach(self) -> None:
        try:
            detach(self._point, lazy=True)
        except TideError as error:
            log.warning("%s", error)

    async def write_back_pages(self, *, is_attached: bool) -> None:
        """See ``MountedDriver``."""
        point = self._point if is_attached else None
        await dirty_pages.write_back(self.served_modes, self.loop, point)

    def unmount(self, *, detached: bool = False) -> None:
        """Stop serving: processes that still use the mount get ENOTCONN.

        ``detached``: the mount point is already unmounted, and may have another mount on it.
        """
        self._detached = detached
        self._serving.cancel()
