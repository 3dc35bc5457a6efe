"""Wraps a driver's operations to keep the kernel's caches coherent.

Some entries of the table in `operations.py` get an extra step, which uses `invalidation.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeAlias

from ...fs.errors import Code, TideError
from ..servers.future import finally_, settled, then
from ..servers.maybe_awaitable import MaybeAwaitable
from ..vfs.interface import Known, Opened, OpenedDirectory
from .callers import syscall_of
from .invalidation import KernelCoherence
from .operations import Call, Operations
from .protocol.listing import Listing
from .protocol.opcodes import Opcode
from .protocol.requests import NODEID, PID, Arguments, Header

Replace: TypeAlias = Callable[[Header, Arguments, Any], Any]
"""Returns the reply to send in place of the result of the vfs."""
NamesOf: TypeAlias = Callable[[Header, Arguments], list[tuple[int, bytes]]]
"""The names that a request removes, each with its directory."""

CREATES = {Opcode.SYMLINK: 0, Opcode.LINK: 1, Opcode.MKDIR: 2, Opcode.MKNOD: 3}
"""The position of the name among the arguments of each request."""

REMOVES: dict[Opcode, NamesOf] = {
    Opcode.UNLINK: lambda h, a: [(h[NODEID], a[0])],
    Opcode.RMDIR: lambda h, a: [(h[NODEID], a[0])],
    Opcode.RENAME: lambda h, a: [(h[NODEID], a[1]), (a[0], a[2])],
    Opcode.RENAME2: lambda h, a: [(h[NODEID], a[2]), (a[0], a[3])],
}

REFUSALS = {
    *(Code.NO_ENTRY, Code.EXISTS, Code.NOT_EMPTY, Code.NOT_A_DIRECTORY, Code.IS_A_DIRECTORY),
    *(Code.INVALID, Code.NAME_TOO_LONG, Code.TOO_MANY_LINKS, Code.CROSS_DEVICE, Code.IN_USE),
    *(Code.NOT_PERMITTED, Code.ACCESS_DENIED, Code.READ_ONLY),
}
"""Errors that guarantee that nothing was changed."""


def keep_coherent(operations: Operations, coherence: KernelCoherence) -> None:
    """Wrap ``operations`` so that the kernel caches nothing that cannot be invalidated."""
    table = operations.by_opcode

    def wrap(opcode: Opcode, wrapper: Callable[[Call, KernelCoherence], Call]) -> None:
        table[opcode] = table[opcode]._replace(call=wrapper(table[opcode].call, coherence))

    def replace(opcode: Opcode, change: Replace) -> None:
        wrap(opcode, lambda call, _: lambda h, a: then(call(h, a), lambda got: change(h, a, got)))

    def created(position: int) -> Replace:
        return lambda h, a, known: coherence.created(h[PID], h[NODEID], a[position], known)

    replace(Opcode.SETATTR, lambda h, a, known: known._replace(attributes_ttl_ms=0))
    replace(Opcode.OPENDIR, _directory_opened)
    wrap(Opcode.LOOKUP, _lookup)
    wrap(Opcode.READDIRPLUS, _readdirplus)
    wrap(Opcode.CREATE, _create)
    wrap(Opcode.TMPFILE, _create)
    for opcode, position in CREATES.items():
        replace(opcode, created(position))
    for opcode, names_of in REMOVES.items():
        wrap(opcode, _removal(names_of))
    for opcode in (Opcode.CREATE, *CREATES, *REMOVES):
        wrap(opcode, _change)
    wrap(Opcode.GETATTR, _getattr)
    operations.forgets.append(coherence.forgotten)


def _change(call: Call, coherence: KernelCoherence) -> Call:
    """Wrap a namespace change so that ``changing_thread`` identifies its caller."""

    def called(header: Header, arguments: Arguments) -> MaybeAwaitable[Any]:
        coherence.lookups_done(header[PID])
        coherence.changing_thread = header[PID]
        try:
            return call(header, arguments)
        finally:
            coherence.changing_thread = 0

    return called


def _removal(names_of: NamesOf) -> Callable[[Call, KernelCoherence], Call]:
    def wrapper(call: Call, coherence: KernelCoherence) -> Call:
        def called(header: Header, arguments: Arguments) -> MaybeAwaitable[Any]:
            names = names_of(header, arguments)

            def failed(error: TideError) -> None:
                if error.code not in REFUSALS:  # it may have been applied, unknown to the kernel
                    coherence.expire_names(names)

            answered = coherence.begin_removal(header[PID], names)
            try:
                answer = call(header, arguments)
            except BaseException:
                answered()
                raise
            answer = then(answer, lambda done: done, failed)
            if hasattr(answer, "__await__"):
                return finally_(answer, answered)
            answered()
            return answer

        return called

    return wrapper


def _create(call: Call, coherence: KernelCoherence) -> Call:
    def replace(header: Header, arguments: Arguments, both: tuple[Known, Opened]) -> Any:
        known, opened = both
        inode, ttl_ms = known.attributes.inode, 0
        if not coherence.cached.may_have(inode):  # else it existed, and other threads may have it
            ttl_ms = coherence.created_files.note(inode, header[PID])
        name = arguments[4]
        return coherence.created(header[PID], header[NODEID], name, known, ttl_ms), opened

    return lambda h, a: then(call(h, a), lambda both: replace(h, a, both))


def _lookup(call: Call, coherence: KernelCoherence) -> Call:
    created = coherence.created_files

    def called(header: Header, arguments: Arguments) -> MaybeAwaitable[Known]:
        def replace(known: Known) -> MaybeAwaitable[Known]:
            creator = created.creator_of(known.attributes.inode)
            if creator and creator != header[PID]:
                return again(known.attributes.inode)
            return coherence.looked_up(header[PID], header[NODEID], arguments[0], known)

        async def again(inode: int) -> Known:
            await created.wait_processed(inode)
            return await settled(called(header, arguments))

        return then(call(header, arguments), replace)

    return called


def _readdirplus(call: Call, coherence: KernelCoherence) -> Call:
    created = coherence.created_files

    def called(header: Header, arguments: Arguments) -> MaybeAwaitable[Listing]:
        def note(listing: Listing) -> MaybeAwaitable[Listing]:
            coherence.listed(header[PID], header[NODEID], listing)
            return later(listing) if created.has_any(listing.inodes) else listing

        async def later(listing: Listing) -> Listing:
            for inode in listing.inodes:
                await created.wait_processed(inode)
            return listing

        return then(call(header, arguments), note)

    return called


def _directory_opened(
    header: Header, arguments: Arguments, directory: OpenedDirectory
) -> OpenedDirectory:
    """Disable listing caching for a thread whose system call cannot be inspected. A thread that
    rereads a cached listing requests attributes while it holds the directory, and must be
    recognised by its system call (see ``KernelCoherence.enter``)."""
    if directory.cache_listing and syscall_of(header[PID]) is None:
        return directory._replace(keep_listing=True, cache_listing=False)
    return directory


def _getattr(call: Call, coherence: KernelCoherence) -> Call:
    """Wrap GETATTR to invalidate stale names and pages first. Valid attributes let the kernel use
    the cached names of a directory and the cached pages of a file."""

    def called(header: Header, arguments: Arguments) -> MaybeAwaitable[Known]:
        inode = header[NODEID]

        def checked(known: Known) -> MaybeAwaitable[Known]:
            if coherence.is_closed(inode, header[PID]):
                return entered(header, arguments)
            if coherence.has_other_pages(inode, known.attributes.data_version):
                return emptied(header, arguments)
            if known.attributes_ttl_ms:
                coherence.cached.add_attributes(inode)
            return known

        if coherence.is_closed(inode, header[PID]):
            return entered(header, arguments)
        return then(call(header, arguments), checked)

    async def entered(header: Header, arguments: Arguments) -> Known:
        if await coherence.enter(header[NODEID], header[PID]):
            return await settled(called(header, arguments))
        known: Known = await settled(call(header, arguments))
        while coherence.has_other_pages(header[NODEID], known.attributes.data_version):
            await invalidate_pages(header[NODEID])
            known = await settled(call(header, arguments))
        return known._replace(attributes_ttl_ms=0)

    async def emptied(header: Header, arguments: Arguments) -> Known:
        await invalidate_pages(header[NODEID])
        return await settled(called(header, arguments))

    async def invalidate_pages(inode: int) -> None:
        coherence.invalidate_pages(inode)
        await coherence.wait_pages_invalidated(inode)

    return called
