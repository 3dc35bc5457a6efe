"""Short histories with fixed steps, which the same oracle judges."""

import pytest
from tidefs.tests.deploy.admin.mirror_histories.steps import play

pytestmark = pytest.mark.full


async def mirrored(history):
    source, target, _ = history.clusters
    assert (await history.round(source, target)).code == 0
    assert history.oracle.is_healthy_standby(target)
    return history.clusters


def test_the_removal_of_a_standby_ends_the_health():
    async def script(history):
        _, target, _ = await mirrored(history)
        await history.remove_volume(history.copy(target, "v"))
        await history.oracle.check()
        assert "MIRROR_UNPROTECTED" in history.oracle.surveys[target].alerts

    play(1, script)


def test_a_former_standby_is_no_copy():
    async def script(history):
        first, second, _ = await mirrored(history)
        await history.promote(second)
        await history.round(second, first, "--overwrite")
        await history.promote(first)
        await history.round(first, second, "--overwrite", names=["v"])
        assert history.copy(second, "v").is_standby
        assert "MIRROR_UNPROTECTED" in history.oracle.surveys[second].alerts

    play(1, script)


@pytest.mark.parametrize("is_moved_back", [False, True])
def test_a_moved_volume_is_the_rival_of_its_promoted_copy(is_moved_back):
    async def script(history):
        source, target, third = await mirrored(history)
        await history.move(source, "v", third, "--leave-history")
        if is_moved_back:
            await history.move(source, "v", source, "--leave-history")
        await history.disaster(source)
        await history.promote(target)
        await history.restart(source)
        await history.demote(source, None, "root")
        await history.verify(source if is_moved_back else third, target)

    counts = play(1, script)
    assert (counts["move"], counts["two active copies"]) == (1 + is_moved_back, 1)


def test_a_promotion_activates_no_reopened_copy():
    async def script(history):
        source, target, third = await mirrored(history)
        await history.move(source, "v", third, "--leave-history")
        await history.reopen(history.copy(source, "v.moved-1"), writable=False)
        assert "v.moved-1 is skipped" in (await history.round(source, target)).output
        await history.promote(target)
        assert "v.moved-1" not in history.oracle.surveys[target].copies

    play(1, script)


def test_a_promotion_attaches_a_volume_that_has_moved_to_the_target():
    async def script(history):
        source, _, target = history.clusters
        await history.move(source, "v", target, "--leave-history")
        await history.round(source, target)
        await history.promote(target)
        assert history.copy(target, "v").listed.path == "/open/v"

    assert play(1, script)["a promotion of a healthy standby"] == 1


def test_a_refused_volume_ends_the_health_of_a_partly_promoted_target():
    async def script(history):
        source, target, _ = await mirrored(history)
        await history.promote(target, "--volume=root")
        await history.remove_volume(history.copy(source, "v"))
        await history.create_volume(source, "v")
        assert (await history.round(source, target, names=["v"])).code == 1
        assert "MIRROR_UNPROTECTED" in history.oracle.surveys[target].alerts

    play(1, script)


def test_the_promotion_of_a_second_standby_warns_of_the_first():
    async def script(history):
        source, first, second = await mirrored(history)
        await history.round(source, second)
        await history.promote(first)
        await history.round(first, source, "--overwrite")
        assert history.copy(first, "v").is_active
        assert not history.copy(source, "v").is_active
        warnings = history.oracle.checked["a warning of two active copies"]
        await history.promote(second)
        assert history.oracle.checked["a warning of two active copies"] > warnings

    assert play(1, script)["promotion"] == 2


@pytest.mark.parametrize("verb", ["round", "verify"])
def test_a_killed_command_leaves_the_health_true(verb):
    """The target learns of a new volume in the first changes of a command."""

    async def script(history):
        source, target, _ = await mirrored(history)
        await history.create_volume(source, "x")
        for changes in range(1, 8):
            await getattr(history, verb)(source, target, kill=changes)
        assert "MIRROR_UNPROTECTED" in history.oracle.surveys[target].alerts

    play(1, script)
