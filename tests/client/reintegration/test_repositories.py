"""The control directory of a repository ends as the version of one side, or as two whole ones."""

import itertools
import os

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.disconnected.phases import ConnectionPhase, State
from tidefs.client.coda.reintegration.repositories import Repositories
from tidefs.fs.messages.meta import GetAttributes, Lookup, ReadDirectory
from tidefs.tests.client.reintegration.conftest import TIMEOUT_S, set_quota
from tidefs.tests.client.reintegration.interference import LARGE, Calls
from tidefs.tests.client.reintegration.merge_table import play

GIT = "/r/.git"
BASE = [
    *(("mkdir", path) for path in ("/r", GIT, f"{GIT}/objects", f"{GIT}/refs")),
    *(("put", f"{GIT}/{name}", b"base") for name in ("HEAD", "index", "log", "refs/main")),
    ("put", f"{GIT}/objects/base", b"base"),
    ("put", "/r/base", b"base"),
]


def save(name, data):
    path = f"{GIT}/{name}"
    return [("put", f"{path}.lock", data), ("move", f"{path}.lock", path)]


def status(who):
    return save("index", f"status of {who}".encode())


def commit(who, data=b""):
    name = who.encode()
    return [
        ("put", f"/r/{who}", name),
        ("mkdir", f"{GIT}/objects/{who}"),
        ("put", f"{GIT}/objects/{who}/commit", name + data),
        *save("index", name),
        ("append", f"{GIT}/log", name),
        *save("refs/main", name),
    ]


def below(tree, top):
    """The files of a control directory, without the conflict copies in it."""
    inside = {path[len(top) :]: data for path, data in tree.items() if path.startswith(f"{top}/")}
    return {path: data for path, data in inside.items() if not path.startswith("/copy.conflict-")}


async def version(laptop):
    return below(await laptop.tree(), GIT)


async def diverge(anna, bert, ours, theirs, base=()):
    """Return the two versions."""
    await play(anna, [*BASE, *base])
    await anna.leave()
    await play(anna, ours)
    await play(bert, theirs)
    return await version(anna), await version(bert)


async def assert_merged(anna, bert, expected):
    assert await version(anna) == await version(bert) == expected
    assert [conflict.detail for conflict in anna.conflicts()] == []


async def assert_forked(anna, bert, ours, theirs):
    await until(lambda: not anna.local.conflicts.pending())
    (conflict,) = anna.conflicts()
    assert (conflict.kind, conflict.path) == ("update/update", GIT)
    assert conflict.our_digest
    tree = await bert.tree()
    assert await anna.tree() == tree
    assert below(tree, GIT) == theirs
    assert below(tree, conflict.ours) == ours
    assert [path for path in tree if "conflict" in path.split("/")[-1]] == [
        conflict.ours.removesuffix("/.git")
    ]
    return conflict


async def until(condition):
    with trio.fail_after(TIMEOUT_S):
        while not condition():  # noqa: ASYNC110
            await trio.sleep(0.05)


REWRITES = {
    "saved": status,
    "in place": lambda who: [("put", f"{GIT}/index", f"status of {who}".encode())],
    "removed": lambda who: [("remove", f"{GIT}/index")],
    "created": lambda who: [("put", f"{GIT}/FETCH_HEAD", who.encode())],
}


@pytest.mark.parametrize(("ours", "theirs"), list(itertools.product(REWRITES, repeat=2)))
async def test_the_caches_go_with_the_commit(autojump_clock, two, ours, theirs):
    committed = [("put", f"{GIT}/refs/main", b"next")]
    async with two() as (anna, bert):
        edits = [*REWRITES[ours]("anna"), *committed], REWRITES[theirs]("bert")
        local, remote = await diverge(anna, bert, *edits)
        await anna.come_back()
        if (ours == "created") != (theirs == "created"):  # each side has changed its own cache
            name = "/FETCH_HEAD" if theirs == "created" else "/index"
            local = {path: data for path, data in {**local, name: remote.get(name)}.items()}
            local = {path: data for path, data in local.items() if data or path != name}
        await assert_merged(anna, bert, local)


@pytest.mark.parametrize("ours", REWRITES)
@pytest.mark.parametrize("theirs", ["saved", "in place"])
async def test_a_replaced_cache_is_reported_and_not_overwritten(
    autojump_clock, two, caplog, ours, theirs
):
    async with two() as (anna, bert):
        edits = [*REWRITES[ours]("anna"), ("put", f"{GIT}/refs/main", b"next")]
        await diverge(anna, bert, edits, REWRITES[theirs]("bert"))
        staged = await bert.user.open((b"r", b".git", b"index"), os.O_RDONLY)
        before = await bert.look(f"{GIT}/index")
        await anna.come_back()
        after = (await bert.servers.call(GetAttributes(before.inode))).attributes
        assert after.data_version == before.data_version
        assert (f"{GIT}/index: the local version replaces" in caplog.text) == (ours != "created")
        await staged.close()


@pytest.mark.parametrize("ours", REWRITES)
@pytest.mark.parametrize(
    "theirs", [commit("bert"), [("put", f"{GIT}/refs/main", b"bert")]], ids=len
)
async def test_local_caches_give_way_to_a_commit(autojump_clock, two, ours, theirs):
    async with two() as (anna, bert):
        _, remote = await diverge(anna, bert, REWRITES[ours]("anna"), theirs)
        await anna.come_back()
        await assert_merged(anna, bert, remote)


THEIRS = {
    "commit": commit("bert"),
    "gc": [("put", f"{GIT}/objects/pack", b"base"), ("remove", f"{GIT}/objects/base")],
    "other file": [("put", f"{GIT}/HEAD", b"bert")],
    "cloned again": [("remove", GIT), *BASE[1:-1]],
}


@pytest.mark.parametrize("theirs", THEIRS)
async def test_two_commits_give_two_repositories(autojump_clock, two, theirs):
    async with two() as (anna, bert):
        versions = await diverge(anna, bert, commit("anna"), THEIRS[theirs])
        await anna.come_back()
        await assert_forked(anna, bert, *versions)
        assert await bert.get("/r/anna") == b"anna"


async def test_the_copy_shares_only_objects_and_has_the_local_permissions(autojump_clock, two):
    modes = {"": 0o750, "/refs": 0o700, "/HEAD": 0o600, "/objects/anna/commit": 0o440}
    async with two() as (anna, bert):
        ours = [*commit("anna"), *(("chmod", GIT + path, mode) for path, mode in modes.items())]
        versions = await diverge(anna, bert, ours, commit("bert"))
        await anna.come_back()
        copy = (await assert_forked(anna, bert, *versions)).ours
        assert {path: (await bert.look(copy + path)).mode for path in modes} == modes
        assert (await bert.look(f"{GIT}/HEAD")).mode == 0o644
        links = [(await anna.look(copy + path)).links for path in ("/HEAD", "/objects/base")]
        assert links == [1, 2]


async def test_the_cached_version_of_a_copied_file_is_that_of_the_copy(autojump_clock, two):
    async with two() as (anna, bert):
        await diverge(anna, bert, commit("anna"), commit("bert"), [("put", f"{GIT}/HEAD", b"2")])
        await anna.come_back()
        path = f"{anna.conflicts()[0].ours}/HEAD"
        await bert.put(path, b"next")
        assert (await bert.look(path)).data_version == (await bert.look(f"{GIT}/HEAD")).data_version
        assert await anna.get(path) == b"next"


async def test_the_copy_gets_no_readers_from_an_opened_directory(autojump_clock, two):
    async with two() as (anna, bert):
        theirs = [*commit("bert"), ("chmod", "/r", 0o755)]
        await diverge(anna, bert, commit("anna"), theirs, [("chmod", "/r", 0o700)])
        await anna.come_back()
        (copy,) = (conflict.ours for conflict in anna.conflicts() if conflict.is_repository)
        for path in ("/index", "/log", "/refs/main", "/objects/anna/commit"):
            assert (await bert.look(copy + path)).mode == 0o600


async def test_a_move_out_of_the_control_directory_leaves_it_to_the_rules_for_files(
    autojump_clock, two
):
    async with two() as (anna, bert):
        await diverge(
            anna, bert, [*commit("anna"), ("move", f"{GIT}/HEAD", "/r/x")], commit("bert")
        )
        await anna.come_back()
        copies = {conflict.path: conflict.ours for conflict in anna.conflicts()}
        copy = copies[f"{GIT}/refs/main"]
        assert copy.startswith(f"{GIT}/refs/main.conflict-anna-2023-11-14-22")
        found = [await bert.get(path) for path in (f"{GIT}/refs/main", copy, "/r/x")]
        assert found == [b"bert", b"anna", b"base"]


async def test_two_new_repositories_of_one_name_are_not_merged(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.leave()
        await play(anna, [*BASE, *commit("anna")])
        await play(bert, [*BASE, *commit("bert")])
        versions = await version(anna), await version(bert)
        await anna.come_back()
        await assert_forked(anna, bert, *versions)


async def test_a_repository_that_is_cloned_again_locally(autojump_clock, two):
    again = [("remove", GIT), *BASE[1:-1], *commit("anna")]
    async with two() as (anna, bert):
        ours, _ = await diverge(anna, bert, again, [])
        await anna.come_back()
        await assert_merged(anna, bert, ours)
    async with two() as (anna, bert):
        ours, theirs = await diverge(anna, bert, again, commit("bert"))
        await anna.come_back()
        tree = await bert.tree()
        assert (below(tree, GIT), below(tree, anna.conflicts()[-1].ours)) == (theirs, ours)
        assert await anna.tree() == tree


@pytest.mark.parametrize("remover", ["anna", "bert"])
async def test_a_commit_outlasts_the_removal_of_its_repository(autojump_clock, two, remover):
    async with two() as (anna, bert):
        edits = [[("remove", GIT)] if who == remover else commit(who) for who in ("anna", "bert")]
        expected = max(await diverge(anna, bert, *edits), key=len)
        await anna.come_back()
        assert await version(anna) == await version(bert) == expected
        kind = "remove/update" if remover == "anna" else "update/remove"
        assert [(conflict.kind, conflict.path) for conflict in anna.conflicts()] == [(kind, GIT)]


async def test_uncached_files_are_shared_or_reported(autojump_clock, two):
    async with two() as (anna, bert):
        await play(bert, [*BASE, ("mkdir", f"{GIT}/hooks"), ("put", f"{GIT}/hooks/x", LARGE)])
        await bert.put(f"{GIT}/config", LARGE)
        for directory in ((), (b"r",), (b"r", b".git"), (b"r", b".git", b"objects")):
            await anna.user.entries(directory)
        for name in ("log", "refs/main"):
            await anna.get(f"{GIT}/{name}")
        await anna.user.entries((b"r", b".git", b"refs"))
        anna.servers.connectivity.order = Order.DISCONNECT
        anna.servers.connection.decide()
        await play(anna, commit("anna"))
        await bert.put(f"{GIT}/config", b"bert")
        await anna.come_back()
        (conflict,) = anna.conflicts()
        copy = below(await bert.tree(), conflict.ours)
        assert (copy["/hooks/x"], copy["/refs/main"]) == (LARGE, b"anna")
        assert "/config" not in copy
        assert "may lack files" in conflict.detail


async def interrupt(anna, at, how):
    """Reconnect, and interrupt that after ``at`` requests. Return whether there were as many."""
    anna.cluster.calls = calls = Calls()
    calls.left = at
    anna.servers.connectivity.order = Order.NONE
    async with trio.open_nursery() as nursery:

        async def finish():
            await anna.come_back()
            nursery.cancel_scope.cancel()

        nursery.start_soon(finish)
        await calls.there.wait()
        nursery.cancel_scope.cancel()
    if not calls.there.is_set():
        return False
    if how == "kill":
        anna.kill()
        await anna.start()
    else:
        anna.servers.connectivity.order = Order.DISCONNECT
        anna.servers.connection.decide()
    return True


@pytest.mark.slow
@pytest.mark.parametrize("how", ["kill", "cut"])
@pytest.mark.parametrize("outcome", ["ours", "theirs", "both"])
async def test_an_interruption_at_each_request(autojump_clock, two, outcome, how):
    ours = status("anna") if outcome == "theirs" else commit("anna", LARGE)
    theirs = status("bert") if outcome == "ours" else commit("bert")
    for at in itertools.count(1):
        async with two() as (anna, bert):
            local, remote = await diverge(anna, bert, ours, theirs)
            was_interrupted = await interrupt(anna, at, how)
            if was_interrupted and how == "cut":
                for path, data in local.items():
                    assert data is None or await anna.get(GIT + path) == data, "it stays usable"
            await anna.come_back()
            if outcome == "both":
                await assert_forked(anna, bert, local, remote)
            else:
                await assert_merged(anna, bert, local if outcome == "ours" else remote)
        if not was_interrupted:
            break
    assert at > 5


@pytest.mark.slow
async def test_commits_during_an_interrupted_fork_reach_the_copy(autojump_clock, two):
    for at in itertools.count(1):
        async with two() as (anna, bert):
            local, remote = await diverge(anna, bert, commit("anna"), commit("bert"))
            if not await interrupt(anna, at, "cut"):
                break
            await play(anna, [*save("refs/main", b"again"), ("append", f"{GIT}/log", b"again")])
            local |= {"/refs/main": b"again", "/log": local["/log"] + b"again"}
            await anna.come_back()
            await assert_forked(anna, bert, local, remote)


@pytest.mark.parametrize("late", [status, commit])
async def test_a_change_after_the_comparison(autojump_clock, two, monkeypatch, late):
    compare, edits = Repositories.compare, [late("bert")]

    async def then_change(*arguments):
        await compare(*arguments)
        if edits:
            await play(bert, edits.pop())
            versions[1] = await version(bert)

    monkeypatch.setattr(Repositories, "compare", then_change)
    async with two() as (anna, bert):
        versions = [*await diverge(anna, bert, commit("anna"), [])]
        await anna.come_back()
        if late is commit:
            await assert_forked(anna, bert, *versions)
        else:
            await assert_merged(anna, bert, versions[0])


async def test_the_comparison_lists_each_directory_once(autojump_clock, two):
    files = [("put", f"{GIT}/objects/{number}", b"x") for number in range(300)]
    async with two() as (anna, bert):
        ours, _ = await diverge(anna, bert, [*files[100:], *commit("anna")], [], files[:100])
        anna.cluster.calls = calls = Calls()
        await anna.come_back()
        assert sum(isinstance(call, Lookup | ReadDirectory) for call in calls) <= 12
        await assert_merged(anna, bert, ours)


async def be_weak(anna):
    anna.servers.connectivity.order = Order.WEAK
    await until(lambda: anna.servers.state is State.WEAK)


async def test_own_commits_on_a_weak_link_are_no_conflict(autojump_clock, two):
    async with two() as (anna, bert):
        await diverge(anna, bert, [], [])
        await be_weak(anna)
        for who in ("first", "second", "third"):
            await play(anna, commit(who))
            await play(bert, REWRITES["in place"]("bert"))
            await trio.sleep(20)
        ours = await version(anna)
        await anna.come_back()
        await assert_merged(anna, bert, ours)


async def test_a_weak_link_does_not_mix_the_versions(autojump_clock, two):
    async with two() as (anna, bert):
        theirs = [("put", f"{GIT}/HEAD", b"bert"), ("put", f"{GIT}/refs/topic", b"bert")]
        ours, theirs = await diverge(anna, bert, commit("anna"), theirs)
        await be_weak(anna)
        await trio.sleep(20)
        assert anna.local.log
        assert await version(anna) == ours
        await until(lambda: anna.conflicts() and not anna.local.log)
        await trio.sleep(20)
        await assert_forked(anna, bert, ours, theirs)


@pytest.mark.parametrize("ending", [[], [("move", f"{GIT}/index.lock", f"{GIT}/index")]], ids=len)
async def test_a_fork_leaves_no_lock_in_the_remote_version(autojump_clock, two, ending):
    async with two() as (anna, bert):
        await diverge(anna, bert, [("put", f"{GIT}/index.lock", b"anna")], [])
        await anna.come_back()
        await anna.leave()
        await play(anna, [*save("refs/main", b"anna"), *ending])
        await play(bert, save("refs/main", b"bert"))
        ours, theirs = await version(anna), await version(bert)
        del theirs["/index.lock"]
        await anna.come_back()
        await assert_forked(anna, bert, ours, theirs)


async def test_a_well_connected_mount_does_not_compare(autojump_clock, two, monkeypatch):
    monkeypatch.delattr(Repositories, "compare")
    async with two() as (anna, bert):
        await play(anna, BASE)
        set_quota(anna, bytes_max=2_000)
        await anna.leave()
        await anna.put("/large", LARGE)
        await anna.come_back_paused()
        await until(lambda: anna.servers.connectivity.phase is ConnectionPhase.BACKGROUND)
        await anna.put(f"{GIT}/objects/held", LARGE)
        await bert.put(f"{GIT}/refs/topic", b"bert")
        set_quota(anna)
        await anna.come_back()
        merged = await version(bert)
        assert (merged["/objects/held"], merged["/refs/topic"]) == (LARGE, b"bert")
        await assert_merged(anna, bert, merged)
