"""The health checks, the state check and the search for referrals, with running leaders."""

import pytest
from msgspec.structs import replace
from tidefs.fs.coverage import referrals_in
from tidefs.fs.messages import meta, referrals, volumes
from tidefs.fs.messages.referrals import MoveProgress, Phase
from tidefs.fs.messages.tree_size import GetTreeSize
from tidefs.fs.messages.volumes import VolumeState
from tidefs.metaserver.service.health import checks, moves
from tidefs.metaserver.state.check.invariants import check

from .live import eventually
from .move_sites import Moving, move, sites  # noqa: F401 - fixtures

# ruff: noqa: F811 - the imported fixtures


async def state_of(site):
    """The state of the running leader, which only the health checks receive."""
    leaders = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(checks, "CHECKS", [lambda leader: leaders.append(leader) or ()])
        await site.call(meta.GetStatus())
    return leaders[0].state


async def findings(site, name):
    alerts = (await site.call(meta.GetStatus())).alerts
    return "".join(f"{one.severity}: {one.sentence()}" for one in alerts if one.name == name)


async def shows(site, name, text):
    async def has_text():
        return text in await findings(site, name)

    await eventually(has_text)


async def test_a_stuck_move_is_reported_with_its_cause(move, monkeypatch):
    await move.freeze()
    assert not await findings(move.source, "MOVE_UNFINISHED")
    assert not await findings(move.home, "MOVE_UNFINISHED")
    monkeypatch.setattr(moves, "UNFINISHED_S", 0)
    await shows(move.home, "MOVE_UNFINISHED", "waits for `tidefs volume migrate`")
    await shows(move.source, "MOVE_UNFINISHED", "warning: changes are paused")
    await move.home.server.stop()

    async def has_cause():
        found = await findings(move.source, "MOVE_UNFINISHED")
        return "another party" not in found and "volume reopen SOURCE v --force" in found

    await eventually(has_cause)


async def test_a_retained_copy_is_noted_until_its_removal(move, monkeypatch):
    monkeypatch.setattr(moves, "UNFINISHED_S", 0)
    await move.finish()
    await shows(move.source, "RETAINED_COPY", "notice: volume v.moved-1")
    assert not await findings(move.home, "MOVE_UNFINISHED")
    await move.source.change(volumes.RemoveVolume(move.old.root, force=True))
    assert not await findings(move.source, "RETAINED_COPY")


async def test_the_state_is_consistent_in_each_step_of_a_move(sites):
    home, one, _ = sites
    await home.volume("v")
    for moving in (Moving(home, home, one), Moving(home, one, home)):
        for step in (moving.begin, moving.freeze, moving.prepare):
            await step()
            assert check(await state_of(home)) == check(await state_of(one)) == []
        await moving.reach(Phase.DONE)
    assert check(await state_of(home)) == check(await state_of(one)) == []


async def test_the_state_check_finds_damaged_records(move):
    state = await state_of(move.home)
    states, records = state.tables.volume_states, state.tables.moves
    [referral], [begun] = states.all(), records.all()
    plain = replace(referral, location=None)
    for table, damaged, text in (
        (states, plain, "has no location"),
        (states, replace(plain, state=VolumeState.FROZEN), "no coordinator"),
        (states, replace(plain, state=VolumeState.MOVED), "still has a path"),
        (states, replace(referral, root=1), "has entries"),
        (states, replace(referral, root=1), "disagree"),
        (states, replace(referral, root=1), "another referral"),
        (states, replace(referral, root=999), "no such volume"),
        (records, replace(begun, root=999), "no such volume"),
        (records, replace(begun, progress=MoveProgress(Phase.DONE)), "without both votes"),
    ):
        table.put(damaged)
        assert text in "".join(check(state))
        states.delete(damaged.root)
        states.put(referral)
        records.put(begun)
        assert check(state) == []


async def test_only_the_referrals_below_a_directory_are_found(sites):
    home, one, _ = sites
    assert not (await home.call(meta.GetStatus())).has_referrals

    async def mkdir(parent, name, mode):
        return (await home.change(meta.MakeDirectory(parent, name, mode, 0, 0))).attributes.inode

    async def paths(top, **options):
        listed = (await home.call(volumes.ListVolumes())).volumes
        return [found.path for found in await referrals_in(home, listed, top, **options)]

    private, beside = await mkdir(1, b"private", 0o700), await mkdir(1, b"beside", 0o755)
    for name, parent in (("v", await mkdir(private, b"in", 0o755)), ("detached", 0)):
        await home.change(referrals.LinkVolume(name, parent, b"v", 0, 0, 0, await one.volume(name)))
    assert await paths(0) == [b"/private/in/v", b""]
    assert await paths(1, is_public=True) == [b"/private/.../..."]
    assert await paths(private, is_public=True) == [b"/in/v"]
    assert await paths(beside) == []
    counts = [(await home.call(GetTreeSize(top))).referrals for top in (1, private, beside)]
    assert counts == [1, 1, 0]
