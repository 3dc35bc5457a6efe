"""A fault excuses errors only on its host or volume, in its period, and each use is counted."""

from pathlib import Path

import pytest
import trio
from tidefs.client.salvage import LostChange
from tidefs.deploy.fstest.stress.checkers.excuses import Excuse
from tidefs.fs.errors import Code, TideError
from tidefs.metaserver.state.effects import (
    LocksRevoked,
    SessionEnded,
    SessionSilenced,
    SilenceEnded,
)
from tidefs.tests.docs.test_pages import anchors_of

from . import excused
from .calls import Reports, calling
from .conditions import Conditions, ViolationError
from .determinism import HOST
from .disconnection import check_agreement
from .expiries import Loss
from .stage import play
from .test_databases import lose_power

TREE = Path(__file__).parents[2]


def failure(code, context, host="c0"):
    HOST.set(host)
    with pytest.raises(TideError) as raised, context:
        raise TideError(code, "")
    return raised.value


def outage(*effects):
    """Session 1 is that of the isolated host c0, and session 2 that of c1."""
    conditions = Conditions()
    conditions.isolations.begin("c0")
    conditions.expiries.started(1, "c0")
    conditions.expiries.started(2, "c1")
    for effect in effects:
        conditions.expiries.happened(effect)
    return conditions


async def test_a_reclaimed_session_excuses_only_an_overwrite_of_a_changed_file(autojump_clock):
    conditions = outage(SessionSilenced(1), SilenceEnded(1, heir=3))

    def is_excused(**call):
        return conditions.lost_session(failure(Code.DEVICE_ERROR, calling("/a", inode=7, **call)))

    conditions.expiries.changed(1, 7)
    conditions.expiries.changed(2, 8)
    assert not is_excused(overwrites=True)
    conditions.expiries.changed(2, 7)
    assert is_excused(overwrites=True)
    assert not is_excused()


async def test_a_lost_change_needs_a_conflict(autojump_clock):
    conditions = outage(SessionSilenced(1), SilenceEnded(1, heir=3))
    change = LostChange(7, "create", TideError(Code.EXISTS, ""))
    conditions.expiries.losses["c0"].append(Loss(0, change, frozenset({7, (1, b"a")})))
    conditions.expiries.changed(2, (1, b"b"))
    with pytest.raises(ViolationError, match="without a revocation or a conflict"):
        conditions.check_losses()
    conditions.expiries.changed(2, (1, b"a"))
    conditions.check_losses()


@pytest.mark.parametrize(
    "effects",
    [
        [SessionEnded(1, expired=True)],
        [SessionSilenced(1), SilenceEnded(1, heir=0)],
        [SessionSilenced(1), LocksRevoked(1, 7), SilenceEnded(1, heir=3)],
    ],
)
async def test_a_revocation_excuses_one_mount_until_its_isolation_ends(autojump_clock, effects):
    conditions = outage(*effects)
    assert conditions.unclear(failure(Code.SESSION_EXPIRED, calling("/a")))
    assert not conditions.unclear(failure(Code.SESSION_EXPIRED, calling("/a"), "c1"))
    conditions.isolations.end("c0")
    await trio.sleep(1)
    assert not conditions.unclear(failure(Code.SESSION_EXPIRED, calling("/a")))
    assert conditions.unclear(failure(Code.SESSION_EXPIRED, calling("/b", opened_s=0)))
    (usage,) = conditions.excuses.usages()
    assert (usage.count, usage.first.file, usage.first.mount) == (2, "/a", "c0")


async def test_a_quota_excuses_only_its_error_in_its_volume():
    conditions = Conditions()
    conditions.quotas.begin("w0")
    assert conditions.excuse(failure(Code.OVER_QUOTA, calling("/w0/a")), data=True)
    assert not conditions.excuse(failure(Code.OVER_QUOTA, calling("/w1/a")), data=True)
    assert not conditions.excuse(failure(Code.NO_SPACE, calling("/w0/a")), data=True)


@pytest.mark.parametrize(
    ("faults", "code"), [("full_disks", Code.NO_SPACE), ("power_losses", Code.DEVICE_ERROR)]
)
def test_after_the_repair_one_fsync_of_an_older_file_may_fail(faults, code):
    async def scene(stage):
        conditions, vfs = stage.cluster.conditions, (await stage.mount("c0")).vfs
        old = Reports(vfs, 2, "/old")
        getattr(conditions, faults).begin("s1")
        getattr(conditions, faults).end("s1")
        await trio.sleep(1)
        files = Reports(vfs, 3, "/new"), old, old
        found = [conditions.excuse(failure(code, file.syncing()), data=True) for file in files]
        assert found == [False, True, False]

    play(scene)


def test_a_power_loss_excuses_no_disagreement_about_a_synced_file(monkeypatch):
    async def scene(stage):
        here, there = await stage.mount("c0", "coda"), await stage.mount("c1", "coda")
        stage.cluster.clients += stage._hosts.values()
        file = await here.create((b"file",), 0o644)
        await file.write(0, b"a" * 100_000)
        await file.close()
        await trio.sleep(30)
        lose_power(stage.cluster.chunkservers[0])
        await check_agreement(stage.cluster)
        monkeypatch.setattr(there.vfs, "read", lambda *_: bytes(100_000))
        with pytest.raises(ViolationError, match="see different things: /file"):
            await check_agreement(stage.cluster)

    play(scene)


@pytest.mark.parametrize(
    "excuse",
    [one for one in vars(excused).values() if isinstance(one, Excuse)],
    ids=lambda one: one.name,
)
def test_an_excuse_is_documented_and_cites_what_exists(excuse):
    assert f"`{excuse.name}`" in (TREE / "docs/design/simulator.md").read_text()
    page, anchor = excuse.source.split("#")
    assert anchor in anchors_of(f"docs/{page}")
    if excuse.bug_test:
        file, function = excuse.bug_test.split("::")
        assert f"def {function}(" in (TREE / file).read_text()
