"""Handles the requests about attributes, extended attributes and free space."""

from __future__ import annotations

import stat

from msgspec.structs import replace

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.meta import Space
from ...servers.future import settled
from ...servers.maybe_awaitable import MaybeAwaitable
from ...vfs.interface import Known, NewAttributes
from ..invalidation import KernelCoherence
from ..protocol import opcodes as o
from ..protocol.opcodes import SetAttrValid
from ..protocol.requests import NODEID, PID, UID, Arguments, Header
from ..served_mode import ServedMode
from . import after

_MODE, _UID, _GID, _SIZE = (
    int(flag) for flag in (SetAttrValid.MODE, SetAttrValid.UID, SetAttrValid.GID, SetAttrValid.SIZE)
)
_ATIME, _MTIME, _FH = int(SetAttrValid.ATIME), int(SetAttrValid.MTIME), int(SetAttrValid.FH)
_ATIME_NOW, _MTIME_NOW = int(SetAttrValid.ATIME_NOW), int(SetAttrValid.MTIME_NOW)
_KILL = int(SetAttrValid.KILL_SUIDGID)
NS_PER_S = 1_000_000_000


class AttributeHandlers:
    """The handlers of one mode for attributes."""

    def __init__(self, served: ServedMode) -> None:
        self._vfs = served.vfs
        self._coherence = served.coherence
        self._passthrough = served.passthrough

    # --- getattr

    def getattr(self, header: Header, arguments: Arguments) -> MaybeAwaitable[Known]:
        """Valid attributes let the kernel use the cached names of a directory and the cached pages
        of a file, so stale names and pages are invalidated first."""
        coherence = self._coherence
        if coherence is None:
            return self._attributes(header, arguments)
        if coherence.is_closed(header[NODEID], header[PID]):
            return self._getattr_at_barrier(coherence, header, arguments)
        found = self._attributes(header, arguments)
        return after(found, self._found, coherence, header, arguments)

    def _attributes(self, header: Header, arguments: Arguments) -> MaybeAwaitable[Known]:
        handle = arguments[1] if arguments[0] & o.GETATTR_FH else None
        passthrough = self._passthrough
        if passthrough is None:
            return self._vfs.getattr(header[NODEID], handle)
        found = self._vfs.getattr(header[NODEID], passthrough.handle_of(header) or handle)
        return after(found, passthrough.for_node, header)

    def _found(
        self, coherence: KernelCoherence, header: Header, arguments: Arguments, known: Known
    ) -> MaybeAwaitable[Known]:
        if coherence.is_closed(header[NODEID], header[PID]):
            return self._getattr_at_barrier(coherence, header, arguments)
        if not coherence.admit_attributes(header[NODEID], known):
            return self._getattr_without_pages(coherence, header, arguments)
        return known

    async def _getattr_at_barrier(
        self, coherence: KernelCoherence, header: Header, arguments: Arguments
    ) -> Known:
        inode = header[NODEID]
        if await coherence.enter(inode, header[PID]):
            return await settled(self.getattr(header, arguments))
        known = await settled(self._attributes(header, arguments))
        while coherence.has_other_pages(inode, known.attributes.data_version):
            coherence.invalidate_pages(inode)
            await coherence.wait_pages_invalidated(inode)
            known = await settled(self._attributes(header, arguments))
        return replace(known, attributes_ttl_ms=0)

    async def _getattr_without_pages(
        self, coherence: KernelCoherence, header: Header, arguments: Arguments
    ) -> Known:
        coherence.invalidate_pages(header[NODEID])
        await coherence.wait_pages_invalidated(header[NODEID])
        return await settled(self.getattr(header, arguments))

    # --- setattr

    def setattr(self, header: Header, arguments: Arguments) -> MaybeAwaitable[Known]:
        """The arguments are the fields of struct fuse_setattr_in."""
        valid, handle, size, _, atime_s, mtime_s, _, atime_ns, mtime_ns = arguments[:9]
        mode, uid, gid = arguments[10:]
        atime_now, mtime_now = bool(valid & _ATIME_NOW), bool(valid & _MTIME_NOW)
        new = NewAttributes(
            mode=stat.S_IMODE(mode) if valid & _MODE else None,
            uid=uid if valid & _UID else None,
            gid=gid if valid & _GID else None,
            size=size if valid & _SIZE else None,
            atime_ns=atime_s * NS_PER_S + atime_ns if valid & _ATIME and not atime_now else None,
            mtime_ns=mtime_s * NS_PER_S + mtime_ns if valid & _MTIME and not mtime_now else None,
            atime_now=atime_now,
            mtime_now=mtime_now,
            kill_privileges=bool(valid & _KILL),
        )
        changed = self._vfs.setattr(header[NODEID], new, handle if valid & _FH else None)
        return changed if self._coherence is None else after(changed, _uncached)

    def statfs(self, header: Header, arguments: Arguments) -> MaybeAwaitable[Space]:
        return self._vfs.statfs(header[NODEID])

    # --- extended attributes

    def getxattr(self, header: Header, arguments: Arguments) -> MaybeAwaitable[Buffer | int]:
        space_bytes, name = arguments
        return after(self._vfs.getxattr(header[NODEID], name), _sized, space_bytes)

    def listxattr(self, header: Header, arguments: Arguments) -> MaybeAwaitable[Buffer | int]:
        return after(self._vfs.listxattr(header[NODEID]), _sized_names, header[UID], arguments[0])

    def setxattr(self, header: Header, arguments: Arguments) -> MaybeAwaitable[None]:
        _, flags, more_flags, name, value = arguments
        kills = bool(more_flags & o.SETXATTR_ACL_KILL_SGID)
        return self._vfs.setxattr(
            header[NODEID], name, value, flags, kill_set_group_id=kills, uid=header[UID]
        )

    def removexattr(self, header: Header, arguments: Arguments) -> MaybeAwaitable[None]:
        return self._vfs.removexattr(header[NODEID], arguments[0], uid=header[UID])


def _uncached(known: Known) -> Known:
    """The reply to a change, which the kernel accepts even if a notification has overtaken it."""
    return replace(known, attributes_ttl_ms=0)


def _sized_names(uid: int, space_bytes: int, names: list[bytes]) -> Buffer | int:
    if uid:  # xattr(7): only root sees these; the kernel does not filter them
        names = [name for name in names if not name.startswith(b"trusted.")]
    return _sized(space_bytes, b"".join(name + b"\0" for name in names))


def _sized(space_bytes: int, value: Buffer) -> Buffer | int:
    """An extended attribute for a buffer of this size. Size 0 requests the required size."""
    if not space_bytes:
        return len(value)
    if len(value) > space_bytes:
        raise TideError(Code.NO_BUFFER_ROOM, f"{len(value)} bytes into {space_bytes}")
    return value
