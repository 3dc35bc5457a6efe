"""`tidefs mirror status`."""

import os
import time
from dataclasses import dataclass

from .life_cycle import Finding, Phase
from .prospects import Prospect, mirrors_in, not_a_target, prospects_of
from .sites import open_site
from .snapshots import existing
from .state import States
from .volume import VolumeMirror

_ENDS = {
    Finding.EXCLUDED: "excluded",
    Finding.SOURCE_MOVED: "source-moved",
    Finding.SOURCE_REMOVED: "source-removed",
}


@dataclass(frozen=True)
class VolumeStatus:
    """``snapshot``: that of the newest complete round, if any. ``lag_s`` None: no round is due."""

    volume: str
    source_cluster: str
    state: str
    snapshot: str | None
    lag_s: float | None
    retained: list[str]


async def status(target: str) -> tuple[list[VolumeStatus], list[str]]:
    """The copies, and what a promotion would not serve. Needs neither the source nor the lock."""
    async with open_site(target) as site:
        states = await States(site).refresh()
        mirrors, found = (
            await mirrors_in(states),
            await prospects_of(states, await states.intents()),
        )
        if not (mirrors or found):
            raise not_a_target(states)
        by_name = {prospect.name: prospect for prospect in found if prospect.mirror is not None}
        rows = [await _status(mirror, by_name.get(mirror.volume.name)) for mirror in mirrors]
        listed = [prospect for prospect in found if prospect.problems or prospect.mirror is None]
        return rows, [line for prospect in listed for line in prospect.explained(site.name)]


async def _status(mirror: VolumeMirror, prospect: Prospect | None) -> VolumeStatus:
    state = mirror.state
    lag_s = None
    findings = prospect.findings if prospect else {}
    rounds = [os.fsdecode(snapshot.name) for snapshot in await existing(mirror.live, state.rounds)]
    retained = [
        os.fsdecode(snapshot.name) for snapshot in await existing(mirror.live, state.retained)
    ]
    if state.phase is not Phase.MIRRORING:
        word = "promoted" if state.phase is Phase.PROMOTED else "promoting"
    elif ends := [_ENDS[finding] for finding in findings if finding in _ENDS]:
        word = ends[0]
    else:
        lacks_round = findings.keys() & {Finding.NO_ROUND, Finding.NO_SNAPSHOT}
        word = "unfinished" if lacks_round or state.copying else "complete"
        lag_s = max(0, time.time_ns() - mirror.data_ns) / 1e9
    newest = rounds[-1] if rounds else None
    return VolumeStatus(mirror.volume.name, state.origin.cluster, word, newest, lag_s, retained)
