"""The record of a conflict between file sets, and what an inspection finds later."""

import pytest
from tidefs.client.coda.planner import content_rules

from .conflict_records import inspected


@pytest.mark.parametrize("change", ["write", "remove", "create", "create ours"])
async def test_a_changed_companion_is_noticed(autojump_clock, two, monkeypatch, change):
    report = content_rules.report

    def with_companions(*arguments, **options):
        report(*arguments, **options | {"companions": [b".x", b".y"]})

    monkeypatch.setattr(content_rules, "report", with_companions)
    async with two() as (anna, bert):
        await anna.put("/db", b"old")
        await anna.leave()
        await anna.put("/db", b"anna")
        await bert.put("/db", b"bert")
        await bert.put("/db.x", b"log")
        await anna.come_back()
        state = await inspected(anna)
        assert state.changes == []
        assert [bool(one.theirs.inode) for one in state.companions] == [True, False]
        assert state.companions[1].ours.path == state.copy.path + b".y"
        if change == "remove":
            await bert.remove("/db.x")
        else:
            paths = {"write": "/db.x", "create": "/db.y"}
            await bert.put(paths.get(change, f"{state.copy.path.decode()}.y"), b"later")
        (said,) = (await inspected(anna)).changes
        assert "companions" in said
        assert ("the local version" in said) == (change == "create ours")
