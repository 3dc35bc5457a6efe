"""A fault excuses errors only on its host or volume, in its period, and each use is counted."""

from pathlib import Path

import pytest
import trio
from tidefs.client.salvage.changes import LostChange
from tidefs.deploy.fstest.stress.checkers.excuses import Excuse
from tidefs.fs.errors import Code, TideError
from tidefs.metaserver.state.effects import (
    LocksRevoked,
    SessionEnded,
    SessionSilenced,
    SilenceEnded,
)
from tidefs.tests.docs.pages import anchors_of

from ...scenes.databases import lose_power
from ..calls import Reports, calling
from ..determinism import HOST
from ..stage import play
from . import excused
from .conditions import Conditions, ViolationError
from .disconnection import check_agreement
from .expiries import Loss, Standing

TREE = Path(__file__).parents[4]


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


def lose(conditions, inode, *, name=b"", directory=1, locks=(), what="write", code=Code.FENCED):
    subjects = frozenset({inode, (directory, name)} if name else {inode})
    change, paths = LostChange(inode, what, TideError(code, "")), frozenset({f"/{name.decode()}"})
    directories = frozenset([directory] if name else [])
    loss = Loss(0, change, subjects, directories, frozenset(locks), paths if name else frozenset())
    conditions.expiries.losses["c0"].append(loss)


def is_explained(conditions):
    try:
        conditions.check_losses()
    except ViolationError as error:
        assert "without a revocation or a conflict" in str(error)  # noqa: PT017
        return False
    return True


@pytest.mark.parametrize(
    ("subject", "explains"),
    [((1, b"a"), True), (7, True), (Standing(1), True), ((1, b"b"), False), (1, False)],
)
async def test_a_lost_change_needs_a_conflict_of_its_own(autojump_clock, subject, explains):
    conditions = outage(SessionSilenced(1), SilenceEnded(1, heir=3))
    lose(conditions, 7, name=b"a")
    conditions.expiries.changed(2, subject)
    assert is_explained(conditions) is explains


@pytest.mark.parametrize(
    ("later", "explains"),
    [
        ({"inode": 8, "name": b"b"}, False),
        ({"inode": 8, "locks": [6]}, False),
        ({"inode": 8, "locks": [5]}, True),
        ({"inode": 8, "name": b"a"}, True),
        ({"inode": 8, "name": b"b", "directory": 7}, True),
        ({"inode": 7}, True),
    ],
)
async def test_a_loss_explains_only_those_that_depend_on_it(autojump_clock, later, explains):
    conditions = outage(SessionSilenced(1), LocksRevoked(1, 5), SilenceEnded(1, heir=3))
    lose(conditions, 7, name=b"a", locks=[5])
    lose(conditions, **later)
    assert is_explained(conditions) is explains


async def test_full_disks_explain_no_lost_removal(autojump_clock):
    conditions = Conditions()
    conditions.full_disks.begin("s1")
    lose(conditions, 7, code=Code.NO_SPACE)
    assert is_explained(conditions)
    lose(conditions, 8, name=b"b", what="unlink", code=Code.NO_SPACE)
    assert not is_explained(conditions)


async def test_a_reported_loss_excuses_only_calls_on_its_file_or_name(autojump_clock):
    conditions = outage()
    lose(conditions, 7, name=b"a")

    def is_excused(path, inode):
        return conditions.reports_loss(failure(Code.DEVICE_ERROR, calling(path, inode=inode)))

    assert all(is_excused(*call) for call in [("/a", 0), ("/link", 7), ("/", 1)])
    assert not any(is_excused(*call) for call in [("/b", 0), ("/b", 8), ("/d", 2)])


async def test_a_revocation_excuses_only_the_files_of_the_holder(autojump_clock):
    conditions = outage(SessionSilenced(1), LocksRevoked(1, 5), SilenceEnded(1, heir=3))
    conditions.expiries.locks_over.update({("c0", 7): {5}, ("c1", 7): {5}, ("c0", 8): {6}})

    def is_excused(inode, host="c0", **times):
        call = calling("/a", inode=inode, **times)
        return conditions.lost_session(failure(Code.DEVICE_ERROR, call, host))

    assert is_excused(7)
    assert not any([is_excused(7, "c1"), is_excused(8), is_excused(9)])
    conditions.isolations.end("c0")
    await trio.sleep(1)
    assert not is_excused(7)
    assert is_excused(7, opened_s=0)
    (usage,) = conditions.excuses.usages()
    assert (usage.count, usage.first.file, usage.first.mount) == (2, "/a", "c0")


@pytest.mark.parametrize(
    "effects", [[SessionEnded(1, expired=True)], [SessionSilenced(1), SilenceEnded(1, heir=0)]]
)
async def test_the_end_of_a_session_excuses_its_calls_in_progress(autojump_clock, effects):
    conditions = outage(*effects)
    assert conditions.unclear(failure(Code.SESSION_EXPIRED, calling("/a")))
    assert not conditions.unclear(failure(Code.SESSION_EXPIRED, calling("/a"), "c1"))
    conditions.isolations.end("c0")
    await trio.sleep(1)
    assert not conditions.unclear(failure(Code.SESSION_EXPIRED, calling("/b", opened_s=0)))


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
