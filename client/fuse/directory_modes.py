"""Serves per-directory consistency modes, each with its own vfs and table of operations.

A mount starts with one mode. When a lookup finds a directory that is set to another mode, the vfs
of that mode is opened, and the kernel gets a node id for the directory that encodes the mode
(`nodeids.py`). All inodes looked up below it get such ids too, down to the next directory with its
own mode. So no request needs a search, and an open file stays in the mode in which it was opened,
even if the setting changes.

Two modes behave like two mounts: rename and link between them are refused.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, NamedTuple, TypeAlias

import trio

from ...fs.errors import Code, TideError
from ..modes import Mode, mode_named
from ..servers.future import then
from ..servers.maybe_awaitable import MaybeAwaitable
from ..vfs.interface import FileSystem, KernelCaches, Known
from .coherent_operations import keep_coherent
from .dispatch import Dispatcher
from .inherited_files import inherits
from .invalidation import KernelCoherence
from .mappings import Mappings
from .nodeids import INODE_MASK, OTHER_MODES, mode_of
from .notifications import KernelNotifier
from .operations import Operation, Operations
from .protocol.opcodes import Opcode
from .protocol.requests import Arguments, Decoder, Header

log = logging.getLogger(__name__)

OpenMode: TypeAlias = Callable[[str, KernelCaches], Awaitable[FileSystem]]
"""Opens the vfs of the named mode, given the kernel's caches."""

OTHER_NODES = {Opcode.RENAME: 0, Opcode.RENAME2: 0, Opcode.LINK: 0, Opcode.COPY_FILE_RANGE: 2}
OTHER_NODES[Opcode.COPY_FILE_RANGE_64] = OTHER_NODES[Opcode.COPY_FILE_RANGE]
"""Requests on two inodes, with the position of the second inode among the arguments."""


class ServedMode(NamedTuple):
    """One mode of a mount. ``number`` is encoded in its node ids; it is 0 for the mount's own
    mode."""

    mode: str
    number: int
    operations: Operations
    caches: KernelNotifier
    coherence: KernelCoherence | None
    mappings: Mappings


class OtherMode(NamedTuple):
    """The result of looking up a directory that is served in another mode."""

    known: Known
    target: ServedMode


def serve(
    mode: Mode, number: int, operations: Operations, caches: KernelNotifier, dispatcher: Dispatcher
) -> ServedMode:
    """Assemble the components of one mode."""
    coherence = None
    if mode.leases:
        coherence = caches.leases = KernelCoherence(caches)
        coherence.is_busy = dispatcher.may_hold
        coherence.implied = dispatcher.implied
        keep_coherent(operations, coherence)
    mappings = Mappings(operations, caches)
    if mode.sessions:
        operations.inherits = inherits(mappings.opener)
    return ServedMode(mode.name, number, operations, caches, coherence, mappings)


class DirectoryModes:
    """The modes of one mount, by name."""

    def __init__(
        self, own: ServedMode, dispatcher: Dispatcher, device: int, opener: OpenMode
    ) -> None:
        self._dispatcher = dispatcher
        self._device = device
        self._open_mode = opener
        self._served = {own.mode: own}
        self._opening = trio.Lock()
        self._names: dict[str, dict[int, KernelCoherence]] = {}
        """For each mode, its topmost directories, each with the coherence state of the mode that
        contains its name."""
        self._connect(own)
        table = own.operations.by_opcode
        batch = table[Opcode.BATCH_FORGET]  # its inodes may be of any mode
        table[Opcode.BATCH_FORGET] = batch._replace(call=lambda h, a: self._forget(a[0]))

    def others(self) -> Sequence[ServedMode]:
        """All modes except the mount's own."""
        return [served for served in self._served.values() if served.number]

    def _forget(self, nodes: Sequence[tuple[int, int]]) -> None:
        for served in self._served.values():
            number = served.number
            served.operations.forget(
                [(node & INODE_MASK, n) for node, n in nodes if mode_of(node) == number]
            )

    def _connect(self, current: ServedMode) -> None:
        """Make a table aware of the other modes."""
        table = current.operations.by_opcode
        for opcode, position in OTHER_NODES.items():
            decode = _within(current.number, table[opcode].decode, position)
            table[opcode] = table[opcode]._replace(decode=decode)
        table[Opcode.LOOKUP] = self._crossing(current, table[Opcode.LOOKUP])

    def _crossing(self, current: ServedMode, lookup: Operation) -> Operation:
        """Wrap the LOOKUP of a table so that it can return a directory of another mode."""
        call, encode, undo = lookup.call, lookup.encode, lookup.undo
        assert encode is not None
        assert undo is not None

        def found(known: Known) -> MaybeAwaitable[Known | OtherMode]:
            mode = known.attributes.caching
            return known if not mode or mode == current.mode else self._cross(current, known)

        def called(header: Header, arguments: Arguments) -> MaybeAwaitable[Known | OtherMode]:
            answer = call(header, arguments)
            if type(answer) is Known and not answer.attributes.caching:  # common case
                return answer
            return then(answer, found)

        def encoded(unique: int, answer: Known | OtherMode) -> Any:
            if type(answer) is OtherMode:
                return answer.target.operations.entry(unique, answer.known)
            return encode(unique, answer)

        def forget(answer: Known | OtherMode) -> None:
            if isinstance(answer, OtherMode):
                answer.target.operations.forget([(answer.known.attributes.inode, 1)])
            else:
                undo(answer)

        return lookup._replace(call=called, encode=encoded, undo=forget)

    def _cross(self, current: ServedMode, known: Known) -> MaybeAwaitable[OtherMode]:
        target = self._served.get(known.attributes.caching)
        if target is None:
            return self._cross_later(current, known)
        inode = known.attributes.inode
        if target.coherence is not None:
            target.coherence.cached.add_lookup(inode)
        if current.coherence is None:
            current.operations.forget(
                [(inode, 1)]
            )  # the kernel counts the lookup in the other mode
        else:
            current.coherence.cached.drop_attributes(inode)
            self._note_name(inode, current.coherence, target)
        return OtherMode(known._replace(attributes_ttl_ms=0), target)

    def _note_name(self, inode: int, coherence: KernelCoherence, target: ServedMode) -> None:
        """Arrange to notify the coherence state of the parent's mode when the kernel forgets the
        directory."""
        if target.mode not in self._names:
            self._names[target.mode] = {}
            target.operations.forgets.append(lambda inodes: self._forgotten(target, inodes))
        self._names[target.mode][inode] = coherence

    def _forgotten(self, target: ServedMode, inodes: Iterable[tuple[int, int]]) -> None:
        names = self._names[target.mode]
        for inode, count in inodes:
            coherence = names.get(inode)
            if coherence is not None:
                coherence.forgotten([(inode, count)])
                if not coherence.cached.may_have(inode):
                    del names[inode]

    async def _cross_later(self, current: ServedMode, known: Known) -> OtherMode:
        mode = known.attributes.caching
        async with self._opening:
            if mode not in self._served:
                await self._open(mode)
        crossed = self._cross(current, known)
        assert isinstance(crossed, OtherMode)
        return crossed

    async def _open(self, mode: str) -> None:
        own = next(iter(self._served.values()))
        number = OTHER_MODES + len(self._served) - 1
        caches = KernelNotifier(self._device, mode=number)
        caches.can_expire = own.caches.can_expire
        try:
            file_system = await self._open_mode(mode, caches)
        except TideError as error:
            if error.code is Code.DISCONNECTED:  # a soft mount does not wait for the servers
                raise
            log.error("directories in mode %s cannot be used on this mount: %s", mode, error)
            raise TideError(Code.NOT_SUPPORTED, f"mode {mode}: {error}") from error
        operations = Operations(file_system, number)
        served = serve(mode_named(mode), number, operations, caches, self._dispatcher)
        served.mappings.through_pages = own.mappings.through_pages
        if served.coherence is not None:
            served.coherence.nursery = self._dispatcher.nursery
        self._dispatcher.nursery.start_soon(caches.send_forever)
        self._served[mode] = served
        self._connect(served)
        self._dispatcher.tables[number] = operations.by_opcode


def _within(mode: int, decode: Decoder, position: int) -> Decoder:
    """Wrap the decoder of a request on two inodes, to require that both are in the same mode."""

    def decode_within(buffer: memoryview, length: int) -> Arguments:
        arguments = decode(buffer, length)
        node = arguments[position]
        if mode_of(node) != mode:
            raise TideError(
                Code.CROSS_DEVICE, "the two directories have different consistency modes"
            )
        return (*arguments[:position], node & INODE_MASK, *arguments[position + 1 :])

    return decode_within
