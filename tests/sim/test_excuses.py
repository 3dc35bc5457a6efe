"""A fault excuses errors only on its host or volume, in its period, and each use is counted."""

from dataclasses import replace
from pathlib import Path

import pytest
import trio
from tidefs.deploy.stress.checkers.excuses import Excuse, ExcuseLedger
from tidefs.deploy.stress.checkers.linearizability import Operation
from tidefs.fs.errors import Code, TideError
from tidefs.tests.docs.test_pages import anchors_of

from . import excused
from .byte_objects import OK, Get, Put
from .calls import Reports, calling
from .conditions import Conditions, ViolationError
from .determinism import HOST
from .disconnection import check_agreement
from .resent_writes import ResentWrites
from .stage import PLAIN, play
from .test_databases import lose_power
from .witnesses import files_of, with_repetitions

TREE = Path(__file__).parents[2]


def failure(code, context, host="c0"):
    HOST.set(host)
    with pytest.raises(TideError) as raised, context:
        raise TideError(code, "")
    return raised.value


async def test_an_isolation_excuses_one_mount_until_it_ends(autojump_clock):
    conditions = Conditions()
    conditions.isolations.begin("c0")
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


@pytest.mark.parametrize("is_resent", [False, True])
def test_only_a_write_that_was_sent_again_may_apply_twice(is_resent):
    options, writes = replace(PLAIN, mode="uncached", faults=()), ResentWrites(["c0"])
    (blocks,) = (file for file in files_of(options) if file.name == "blocks")

    async def scene(stage):
        stage.cluster.network.on_packet = writes.sent
        file = await (await stage.mount("c0", "uncached")).create(blocks.path, 0o644)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(file.write, 0, blocks.packed(7, 1))
            await stage.seen("c0>s1", "WriteChunk#")
            if is_resent:
                stage.break_connections("c0", "s1")

    play(scene)
    history = [
        Operation("a", Put("blocks", 0, 1, 7), 10, 50, OK),
        Operation("b", Get("blocks", 0, 1), 11, 12, (7,)),
        Operation("b", Put("blocks", 0, 1, 8), 13, 14, OK),
        Operation("b", Get("blocks", 0, 1), 15, 16, (7,)),
    ]
    ledger = ExcuseLedger()
    assert with_repetitions(history[:3], options, writes, ledger) == history[:3]
    assert len(with_repetitions(history, options, writes, ledger)) == len(history) + is_resent
    assert [usage.count for usage in ledger.usages()] == [1] * is_resent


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
