"""The incremental classification of blocked changes, against one from scratch."""

from copy import deepcopy
from random import Random

import pytest
from tidefs.client.coda.disconnected.volumes import put_volume_roots
from tidefs.client.coda.planner.units import LocalState, units_of
from tidefs.client.coda.reintegration.blocked import BlockedChanges, volume_of
from tidefs.client.coda.reintegration.pauses import Pauses
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.meta import Publish
from tidefs.tests.planner_check.check import offline_cache
from tidefs.tests.planner_check.histories import PATHS, play, random_history
from tidefs.tests.tiers import seeds

ALL = 1_000


class Upload:
    """The data of one file is uploaded in the background."""

    def __init__(self, inode):
        self._inode = inode

    def delays(self, item):
        return isinstance(item.request, Publish) and item.subject == self._inode


def offered(holds, local, step):
    """The changes that the sender gets, once it takes no unit back."""
    for _ in range(len(local.log) + 1):
        while holds.classify(step):
            pass
        window, state = holds.sendable(ALL), LocalState(local)
        units = units_of(state, window, ALL, holds.numbers)
        if not any(holds.takes_back(state, unit) for unit in units):
            return set(window)
    raise AssertionError("a unit is taken back, but never blocked")


def change_a_cause(random, causes, local, volume):
    state = LocalState(local)
    in_volume = [one for one, _ in local.log.all() if volume_of(state, state.item(one)) == volume]
    match random.randrange(4):
        case 0 if in_volume:
            causes.pause(in_volume[0], volume, TideError(Code.OVER_QUOTA), 0)
        case 1:
            causes.resume()
        case 2:
            causes.set_uploads(None)
        case _:
            causes.set_uploads(Upload(random.choice(local.log.stored() or [0])))


@pytest.mark.parametrize("seed", seeds(30, quick=6))
async def test_nothing_is_sent_that_a_new_classification_holds(seed):
    """A hold outlasts the later calls that remove its reason, so the two are equal only when the
    causes have just changed."""
    random, cache = Random(seed), offline_cache()
    local, pauses, blocked_count = cache.local, Pauses(cache.local), 0
    put_volume_roots(local.tree, [volume := local.tree.find(ROOT, b"e")])
    play(cache, ["write e/c"], "local")
    pauses.causes.pause(local.log.first(), volume, TideError(Code.OVER_QUOTA), 0)
    for call in random_history(random, PATHS, 6):
        play(cache, [call], "local")
        if is_changed := random.random() < 0.15:
            change_a_cause(random, pauses.causes, local, volume)
        transients = deepcopy(pauses._transients)
        await pauses.sendable(ALL)
        incremental = offered(pauses.classified, local, ALL)
        anew = offered(BlockedChanges(local, pauses.causes.obstacles, transients), local, 3)
        assert incremental == anew if is_changed else incremental <= anew, call
        blocked_count += len(pauses.classified.numbers)
    assert blocked_count
