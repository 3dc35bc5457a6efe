"""Relays ``tidefs clone`` to the leader, for users who can reach only the mount.

Each clone gets a session of its own, which ends when its command stops asking. The kernel
identifies the directory and the caller, so a command can forge neither, and the leader checks that
user's rights below that directory (``CloneAsUser``). The attributes are neither stored nor listed.

    system.tidefs.clone.place           get: the ``Place`` of an inode
    system.tidefs.clone.TOKEN           set: append to the next request; get: end the session
    system.tidefs.clone.TOKEN.N.OFFSET  get: send request N once, and return a part of its reply

TOKEN is a secret that the command chooses. Request 0 is empty, and opens the session. The others
are a pair: the only session in which the request may be sent, or None, and a list of steps. A reply
is a ``Relayed`` with ``RelayedSteps``. A part is empty while the reply is pending; otherwise its
first byte tells whether more parts follow. Each get can be repeated, since a caller with too small
a buffer asks again.
"""

import logging
from collections.abc import Callable

import trio

from ...fs.codec import convert, pack, unpack
from ...fs.errors import Code, TideError
from ...fs.limits import FRAME_HEADER_MAX_BYTES, SESSION_LEASE_MS, XATTR_VALUE_MAX_BYTES
from ...fs.messages.base import METHODS, Message
from ...fs.messages.clones import PLACE_XATTR, RELAY_XATTR, CloneAsUser, Place, RelayedSteps
from ...fs.messages.meta import CompoundReply, Step
from ...fs.messages.own_snapshots import Relayed
from ...fs.permissions import User
from ..servers.metaserver import MetaClient

log = logging.getLogger(__name__)

TIMEOUT_MS = 20_000
"""How long a relayed request waits for the leader, as the request of any command does."""
WAIT_S = 0.5
"""How long a get waits for a reply. Only a fatal signal ends the caller's getxattr(2) earlier."""
IDLE_S = SESSION_LEASE_MS / 1000
CLONES_PER_USER_MAX = 16
CLONES_MAX = 128
REQUEST_MAX_BYTES = FRAME_HEADER_MAX_BYTES // 2


class _Request(Message):
    session: int | None
    steps: list[Step]


class _Clone:
    """One command, and its latest request."""

    def __init__(self, meta: MetaClient, top: int, user: User) -> None:
        self.meta = meta
        self.top = top
        self.user = user
        self.alive = trio.CancelScope()
        self.unsent = bytearray()
        self.number = 0
        self.reply = b""
        self.asked = trio.Event()
        self.answered = trio.Event()

    async def run(self) -> None:
        """Answer the requests in turn, until ``alive`` ends."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.meta.run)
            with self.alive:
                while True:
                    try:
                        self.reply = pack(Relayed(pack(await self._send())))
                    except TideError as error:
                        self.reply = pack(Relayed(b"", error.code, error.detail))
                    self.asked = trio.Event()
                    self.answered.set()
                    await self.asked.wait()
            await self.meta.close()
            nursery.cancel_scope.cancel()

    async def _send(self) -> RelayedSteps:
        packed = bytes(self.unsent)
        self.unsent = bytearray()
        meta = self.meta
        reply = CompoundReply([], 0, "")
        if self.number:
            request = convert(_Request, unpack(packed))
            if not all(step.method in METHODS for step in request.steps):
                raise TideError(Code.UNKNOWN_METHOD, "a step of a clone")
            await meta.settled()  # a change that has timed out may still be applied
            steps = CloneAsUser(request.steps, self.top, self.user.uid, list(self.user.groups))
            reply = await meta.call(steps, session=request.session)
        else:
            await meta.wait_linked(TIMEOUT_MS)
        return RelayedSteps(meta.session, reply)


class CloneRelay:
    """The clone attributes of one vfs."""

    def __init__(
        self,
        cluster: str,
        new_session: Callable[[], MetaClient],
        to_remote: Callable[[int], int],
        is_disconnected: Callable[[], bool],
        nursery: trio.Nursery,
    ) -> None:
        self._cluster = cluster
        self._new_session = new_session
        self._to_remote = to_remote
        self._is_disconnected = is_disconnected
        self._nursery = nursery
        self._clones: dict[tuple[int, bytes], _Clone] = {}
        """By user and token."""

    def append(self, name: bytes, value: bytes, uid: int) -> None:
        """Set an attribute for the user ``uid``. The next get reports an ended session."""
        clone = self._clones.get((uid, name.removeprefix(RELAY_XATTR)))
        if clone is None:
            return
        if len(clone.unsent) + len(value) > REQUEST_MAX_BYTES:
            raise TideError(Code.ATTRIBUTE_TOO_LARGE, "a request of a clone")
        clone.unsent += value

    async def get(self, inode: int, name: bytes, user: User) -> bytes:
        """The value of an attribute."""
        if name == PLACE_XATTR:
            return pack(Place(self._cluster, self._to_remote(inode)))
        match name.removeprefix(RELAY_XATTR).split(b"."):
            case [token] if (user.uid, token) in self._clones:
                self._clones[user.uid, token].alive.cancel()
                return b""
            case [token, number, offset] if number.isdigit() and offset.isdigit():
                try:
                    if not int(number) and (user.uid, token) not in self._clones:
                        self._open(inode, user, token)
                    return await _part(self._find(user.uid, token), int(number), int(offset))
                except TideError as error:
                    return b"\0" + pack(Relayed(b"", error.code, error.detail))
        raise TideError(Code.NO_ATTRIBUTE, f"{name!r} of inode {inode}")

    def _find(self, uid: int, token: bytes) -> _Clone:
        clone = self._clones.get((uid, token))
        if clone is None or clone.alive.cancel_called:
            raise TideError(Code.SESSION_EXPIRED, "the mount has ended the session of the clone")
        clone.alive.deadline = trio.current_time() + IDLE_S
        return clone

    def _open(self, inode: int, user: User, token: bytes) -> None:
        if self._is_disconnected():
            raise TideError(Code.UNAVAILABLE, "the mount is disconnected: reconnect it first")
        own = sum(uid == user.uid for uid, _ in self._clones)
        if own >= CLONES_PER_USER_MAX or len(self._clones) >= CLONES_MAX:
            raise TideError(Code.BUSY, "the mount relays too many clones: wait for one to end")
        clone = _Clone(self._new_session(), self._to_remote(inode), user)
        self._clones[user.uid, token] = clone
        self._nursery.start_soon(self._run, clone, token)

    async def _run(self, clone: _Clone, token: bytes) -> None:
        try:
            await clone.run()
        except Exception:  # a user's request must not end the mount
            log.exception("the relay of a clone has failed")
        finally:
            del self._clones[clone.user.uid, token]


async def _part(clone: _Clone, number: int, offset: int) -> bytes:
    if number != clone.number:
        if number != clone.number + 1 or not clone.answered.is_set():
            raise TideError(Code.INVALID, f"request {number} does not follow {clone.number}")
        clone.number, clone.reply, clone.answered = number, b"", trio.Event()
        clone.asked.set()
    with trio.move_on_after(WAIT_S):
        await clone.answered.wait()
    end = offset + XATTR_VALUE_MAX_BYTES - 1
    return clone.reply and bytes([end < len(clone.reply)]) + clone.reply[offset:end]
