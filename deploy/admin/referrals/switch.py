"""The command's part in the two-phase commit of a move. Only the home cluster knows the outcome."""

import math
from contextlib import suppress

import trio

from ....fs.errors import CHECK_CLUSTER, Code, TideError
from ....fs.limits import MOVE_REPORT_TIMEOUT_MS
from ....fs.messages import referrals
from ....fs.messages.referrals import Coordinator, Location, Move, Phase, Use
from ....fs.messages.volumes import VolumeState
from ...terminal.console import echo
from ...terminal.exits import Exit, Failure, failure_of
from ..mirror.failures import failures
from ..mirror.sites import TIMEOUT_S, MirrorSite, VolumeView, authority_at, contact_at
from ..tasks import interruptible
from . import obstacles
from .incoming import IncomingCopy, current
from .linking import volume_named
from .protection import Protection

KEEP_EVERY_S = 2
SILENCE_S = 12
"""A source or target that does not answer for this long ends the pause."""
POLL_S = 0.1
FREEZE_ATTEMPTS = 3
FREEZE_INTERVAL_S = 1
"""Between two attempts, the programs whose opens have waited can work."""
_BRIEF_USES = (Use.WRITING, Use.READING, Use.JUST_OPENED, Use.LOGGED)
"""These often end by themselves, so they are worth another attempt."""
_ENDED = (Phase.DONE, Phase.ABORTED)


async def location_of(home: MirrorSite, name: str) -> Location:
    """Where the files of a volume or a referral are."""
    volume = await volume_named(home, name)
    if volume.state is VolumeState.REFERRAL:
        return (await home.call(referrals.GetReferral(volume.root))).location
    return Location(await contact_at(home), name, volume.root)


async def new_coordinator(home: MirrorSite) -> Coordinator:
    move = home.tree.randomness.bytes(referrals.MOVE_ID_BYTES)
    return Coordinator(move, await contact_at(home), await authority_at(home))


async def check_links(home: MirrorSite, copy: IncomingCopy) -> None:
    """Raise Failure unless both leaders reach the home cluster. They are asked to vote in a move
    that never begins, and so refuse with INVALID as soon as the home has answered."""
    unknown = await new_coordinator(home)
    for volume in (copy.source, copy.target):
        try:
            await volume.site.call(referrals.FreezeVolume(volume.root, unknown, force=False))
        except TideError as error:
            if error.code is Code.IN_USE:
                raise Failure(
                    Exit.UNREACHABLE,
                    f"{volume.site.name}: {error.detail}. Its metaservers must be able to"
                    f" connect to {unknown.contact.name}",
                ) from None
            if error.code is not Code.INVALID:
                raise


async def moves_of(home: MirrorSite, name: str) -> list[Move]:
    """The moves of a volume that the home cluster remembers, the oldest first."""
    return [move for move in (await home.call(referrals.ListMoves())).moves if move.name == name]


async def wait_for_earlier(home: MirrorSite, name: str) -> None:
    """Wait until the servers have ended the last move, whose command may have been killed. A move
    that waits for a lost cluster does not count once the name leads elsewhere."""
    for move in (await moves_of(home, name))[-1:]:
        is_current = (await location_of(home, name)).key == move.target.key
        if move.progress.phase is Phase.OPEN or (is_current and move.progress.phase not in _ENDED):
            echo(f"waiting for the end of an earlier move of volume {name} ...")
            await _wait_ended(home, name, move.id)


async def wait_thawed(volume: VolumeView) -> bool:
    """Wait until a participant has learned the outcome of its move. Returns whether it has."""
    with trio.move_on_after(MOVE_REPORT_TIMEOUT_MS / 1000):
        while True:
            if (await current(volume)).state not in (VolumeState.FROZEN, VolumeState.PREPARED):
                return True
            await trio.sleep(POLL_S)
    return False


async def _unfinished(home: MirrorSite, name: str, move: bytes) -> Move | None:
    found = await moves_of(home, name)
    return next(
        (
            candidate
            for candidate in found
            if candidate.id == move and candidate.progress.phase not in _ENDED
        ),
        None,
    )


async def _wait_ended(home: MirrorSite, name: str, move: bytes) -> None:
    end_s = trio.current_time() + TIMEOUT_S
    while found := await _unfinished(home, name, move):
        if trio.current_time() < end_s:
            await trio.sleep(POLL_S)
        elif found.progress.phase is Phase.OPEN:
            message = f"another command is moving volume {name}: stop it, or wait for its end"
            raise Failure(Exit.BUSY, message)
        else:
            late = found.source if found.progress.phase is Phase.COMMITTED else found.target
            raise Failure(
                Exit.UNREACHABLE,
                f"volume {name} has moved to {found.target.contact.name}, but changes wait until"
                f" {late.contact.name} reaches {home.name}: start that cluster, and repeat the"
                " command. If it is lost, see `tidefs volume reopen --help`",
            )


class Switch:
    """One attempt to point the volume ``name`` of the home cluster at its copy."""

    def __init__(
        self,
        home: MirrorSite,
        coordinator: Coordinator,
        name: str,
        copy: IncomingCopy,
        overrides: obstacles.Overrides,
    ) -> None:
        self.lost_protection = Protection([], [])
        """As of the freeze."""
        self._home = home
        self._name = name
        self._copy = copy
        self._overrides = overrides
        self._coordinator = coordinator
        self._id = coordinator.id
        self._paused_at_s = 0.0
        self._pause = trio.CancelScope()

    async def run(self, old: Location, new: Location) -> float:
        """Return for how many seconds changes have paused. A Failure states where the volume is."""
        cause = Failure(
            Exit.UNREACHABLE,
            f"{self._home.name} has aborted the move, because this command or a cluster was silent"
            " for too long, or a vote was withdrawn",
        )
        try:
            # A signal ends only this block, so that the connections remain for the abort.
            async with interruptible() as nursery:
                with failures(), self._pause:
                    await self._decide(nursery, old, new)
                if self._pause.cancelled_caught:
                    limit = f"{self._overrides.max_pause_s:g} s"
                    cause = obstacles.too_slow(f"the pause has reached its limit of {limit}")
        except (Failure, TideError) as error:
            cause = failure_of(error)
        if not await self._has_moved(new, cause):
            echo(f"volume {self._name}: the move is aborted; closing the connections")
            outcome = f"Volume {self._name} has not moved"
            if not await wait_thawed(self._copy.source):
                outcome += f", and may be frozen until its cluster reaches {self._home.name}"
            raise Failure(Exit(cause.exit_code), f"{cause.message}\n{outcome}")
        echo(f"volume {self._name}: the move is committed")
        await _wait_ended(self._home, self._name, self._id)
        return trio.current_time() - self._paused_at_s

    async def _decide(self, nursery: trio.Nursery, old: Location, new: Location) -> None:
        """Obtain both votes, and wait for the decision."""
        copy = self._copy
        keeping = trio.CancelScope()
        root = (await volume_named(self._home, self._name)).root
        await self._home.call(referrals.BeginMove(self._id, root, old, new))
        nursery.start_soon(self._keep_open, keeping, nursery.cancel_scope)
        nursery.start_soon(self._watch_participants)
        await self._freeze()
        self.lost_protection = await copy.complete()
        await obstacles.check_left_behind(copy.source, copy.state.own_in_source, self._overrides)
        if new.contact.cluster != self._home.cluster:
            await obstacles.check_name_is_free(copy.target.site, self._name)
        await copy.target.site.call(
            referrals.PrepareVolume(new.root, self._coordinator, self._name)
        )
        keeping.cancel()  # if a vote cannot reach the home, the silence must end the freeze
        while move := await _unfinished(self._home, self._name, self._id):
            if move.progress.phase is not Phase.OPEN:
                return
            await trio.sleep(POLL_S)

    async def _keep_open(self, keeping: trio.CancelScope, work: trio.CancelScope) -> None:
        with keeping:
            while True:
                await trio.sleep(KEEP_EVERY_S)
                with suppress(TideError):
                    progress = await self._home.call(referrals.KeepMove(self._id))
                    if progress.phase is not Phase.OPEN:
                        work.cancel()

    async def _watch_participants(self) -> None:
        """Programs must not wait for a lost cluster as long as the requests of the copy would."""
        while True:
            await trio.sleep(KEEP_EVERY_S)
            for site in (self._copy.source.site, self._copy.target.site):
                with trio.move_on_after(SILENCE_S) as silence, suppress(TideError):
                    await site.meta.renew(site.meta.session)
                if silence.cancelled_caught:
                    message = f"{site.name} has not answered for {SILENCE_S} s: {CHECK_CLUSTER}"
                    raise Failure(Exit.UNREACHABLE, f"{message}, and repeat the command")

    async def _freeze(self) -> None:
        source = self._copy.source
        force = self._overrides.force
        request = referrals.FreezeVolume(
            source.root, self._coordinator, force, counts_all_uses=not force
        )
        for left in reversed(range(FREEZE_ATTEMPTS)):
            self._paused_at_s = trio.current_time()
            self._pause.deadline = self._paused_at_s + self._overrides.max_pause_s
            found = await source.site.call(request)
            if not found.count:
                return
            self._pause.deadline = math.inf
            if not left or any(blocker.use not in _BRIEF_USES for blocker in found.blockers):
                raise await obstacles.in_use(source, found)
            echo(f"volume {self._name}: files are in use; trying again")
            await trio.sleep(FREEZE_INTERVAL_S)

    async def _has_moved(self, new: Location, cause: Failure) -> bool:
        """Abort the move unless it is committed. The location gives the outcome even if the home
        cluster has forgotten the move."""
        try:
            await self._home.call(referrals.AbortMove(self._id))
            return (await location_of(self._home, self._name)).key == new.key
        except TideError as error:
            raise Failure(
                Exit.UNREACHABLE,
                f"{cause.message}\n{self._home.name} does not state the outcome ({error}). Volume"
                f" {self._name} may be frozen until that cluster answers: then repeat the command",
            ) from None
