"""The planner and the sender on pairs of histories: see `check.py`."""

from random import Random

import pytest
from tidefs.client.coda.disconnected.send_progress import SendProgress
from tidefs.client.coda.planner import content_rules, views
from tidefs.client.coda.planner.draft import Draft
from tidefs.client.coda.planner.name_rules import NameRules
from tidefs.client.coda.reintegration.channel import Channel
from tidefs.client.merge.gate import PrivacyGate
from tidefs.client.merge.permissions import Permissions
from tidefs.metaserver.state.operations import reintegrate
from tidefs.tests.planner_check.check import (
    Case,
    check,
    offline_cache,
    private_cases,
    random_cases,
    random_private_cases,
    run,
    short_cases,
)
from tidefs.tests.planner_check.histories import PATHS, PRIVATE_TREE, play, random_history
from tidefs.tests.planner_check.world import walk
from tidefs.tests.tiers import exhaustive, full, seeds

SINGLE_PARTS, PARTS, PRIVATE_PARTS = 16, 173, 503


@pytest.mark.full
@pytest.mark.parametrize("part", [0, *map(full, range(1, SINGLE_PARTS))])
async def test_all_pairs_of_single_calls(autojump_clock, part):
    assert sum([await check(*case) for case in short_cases(1, part, SINGLE_PARTS)]) > 50


@pytest.mark.parametrize("part", [(exhaustive if at % 30 else full)(at) for at in range(PARTS)])
async def test_all_pairs_of_up_to_two_calls(autojump_clock, part):
    assert sum([await check(*case) for case in short_cases(2, part, PARTS)]) > 1_000


@pytest.mark.parametrize(
    "part", [(exhaustive if at % 100 else full)(at) for at in range(PRIVATE_PARTS)]
)
async def test_all_private_pairs_of_up_to_two_calls(autojump_clock, part):
    assert sum([await check(*case) for case in private_cases(2, part, PRIVATE_PARTS)]) > 500


@pytest.mark.parametrize("part", seeds(40, quick=1))
async def test_random_private_pairs(autojump_clock, part):
    for case in random_private_cases(40 * part, 40):
        await check(*case)


@pytest.mark.full
@pytest.mark.parametrize("part", seeds(20, quick=1))
async def test_random_pairs(autojump_clock, part):
    for case in random_cases(20 * part, 20):
        await check(*case)


@pytest.mark.parametrize("part", seeds(40, quick=1))
async def test_pairs_whose_remote_calls_the_cache_has_learned(autojump_clock, part):
    for case, _ in (*random_private_cases(40 * part, 40), *random_cases(20 * part, 20)):
        await run(case._replace(is_refreshed=True))


@pytest.mark.parametrize(
    ("local", "remote"),
    [("write d/c", "chmod d 755"), ("chmod d 755", "write d/c"), ("rm b", "ln b d/n")],
)
async def test_a_learned_call_outlasts_a_restart(autojump_clock, local, remote):
    await run(Case((local,), (remote,), is_refreshed=True))


async def test_a_copy_beside_a_learned_name_stays_private(autojump_clock):
    local = "chgrp p 2000; write p/f; mv p/f d/f"
    await run(private_case(local, "ln p/f n", is_refreshed=True))


@pytest.mark.parametrize("seed", seeds(30, quick=4))
async def test_long_histories_of_one_side(autojump_clock, seed):
    await run(Case(random_history(Random(seed), PATHS, 15), (), is_stepwise=bool(seed % 2)))


async def forgets(*arguments):
    return None


@pytest.mark.full
@pytest.mark.parametrize(
    ("target", "defect", "calls", "message"),
    [
        ((Draft, "is_changed"), lambda *_: False, ("write a", "write a"), "a version vanishes"),
        ((Draft, "is_changed"), lambda *_: True, ("write a",), "one side conflicts"),
        ((Permissions, "exceeds"), lambda *_: False, ("write d/c", "chmod d 755"), "access widens"),
        ((Channel, "_probe"), forgets, ("append a",), "an append is repeated"),
        ((content_rules, "appends_commute"), lambda *_: True, ("record a", "append a"), "binary"),
        ((content_rules, "appends_commute"), lambda *_: True, ("append a", "record a"), "binary"),
    ],
)
async def test_a_seeded_defect_is_found(
    autojump_clock, monkeypatch, target, defect, calls, message
):
    case = Case(calls[:1], calls[1:])
    await check(case)
    monkeypatch.setattr(*target, defect)
    with pytest.raises(AssertionError, match=message):
        await check(case)


def private_case(local, remote, **more):
    return Case(local.split("; "), remote.split("; "), base=PRIVATE_TREE, **more)


@pytest.mark.parametrize(
    ("method", "local", "remote"),
    [
        ("data", "write d/h", "mv p/q e/q; chmod e/q 755"),
        ("data", "write p/n", "acl p"),
        ("permissions", "chgrp p 2000; write a; chgrp p 1000", "write p/n"),
        ("permissions", "acl p", "acl p/q"),
        ("name", "mv d/h p/n", "write d/h"),
        ("name", "chgrp p/f 2000; ln p/f n", "chgrp p 2000; write p/f"),
    ],
)
async def test_each_kind_of_request_needs_the_gate(
    autojump_clock, monkeypatch, method, local, remote
):
    case = private_case(local, remote, is_stepwise=True)
    await run(case)
    monkeypatch.setattr(PrivacyGate, method, lambda *_, **__: None)
    with pytest.raises(AssertionError, match=r"access widens|old data gets readers"):
        await run(case)


@pytest.mark.parametrize(
    ("local", "remote", "unfenced"),
    [
        ("write d/c", "chmod d 755", "d"),
        ("write d/c", "ln d/c n", "d/c"),
        ("write b", "chmod b 644", "b"),
        ("write p/n", "acl p", "p"),
        ("chmod p/q 755", "write d/h", "d/h"),
        ("chmod p 755", "chmod p/q 755", "p/q"),
    ],
)
async def test_each_guard_of_a_fence_is_needed(
    autojump_clock, monkeypatch, local, remote, unfenced
):
    case = private_case(local, remote, fault="late remote", at=1)
    await run(case)
    holds = reintegrate._holds

    def holds_others(tables, guard):
        inodes = {path: chain[-1].number for path, chain in walk(tables)}
        return guard.inode == inodes[unfenced] or holds(tables, guard)

    monkeypatch.setattr(reintegrate, "_holds", holds_others)
    with pytest.raises(AssertionError, match=r"access widens|old data gets readers"):
        await run(case)


async def test_a_rule_that_forgets_the_gate_is_refused(autojump_clock, monkeypatch):
    monkeypatch.setattr(NameRules, "_exposes", lambda *_: False)
    (tree, listed), _ = await run(Case(["mv d/c n"], ["write d/c"], "denied", 100))
    assert (tree["d/c"][0], listed) == (["remote0"], ["refused"])


@pytest.mark.parametrize(
    ("local", "remote"),
    [
        ("chgrp p 2000; write p/f", "chmod p/f 644"),
        ("chgrp p/f 2000; ln p/f n; acl p/f", "chgrp p 2000"),
        ("chgrp p/f 2000; ln p/f n; rm n; chgrp p/f 1000", "write p/f"),
        ("write p/n; write p/f; chgrp p 2000; acl p/f", "acl p"),
    ],
)
async def test_the_authors_view_outlasts_a_transaction(autojump_clock, local, remote):
    await run(private_case(local, remote, is_stepwise=True))


async def test_a_chmod_right_after_a_plan_does_not_enter_the_authors_view(autojump_clock):
    local, remote = "mv d/h p/n; acl p/q", "rm d/h; chmod p 755"
    await run(private_case(local, remote, fault="late remote", at=1, is_stepwise=True))


async def test_a_group_that_is_set_and_reset_is_no_conflict(autojump_clock):
    case = private_case("chgrp p 2000; write a; chgrp p 1000", "write p/n", is_stepwise=True)
    (_, listed), _ = await run(case)
    assert not listed


@pytest.mark.parametrize(
    ("local", "remote", "message"),
    [
        ("rm a", "write a", "a version vanishes"),
        ("mv b a", "append a", "a version vanishes"),
        ("write d/c", "chmod d 755", "access widens"),
        ("chmod d 755", "write d/c", "access widens"),
        ("mv d/c a", "write d/c", "access widens"),
        ("ln a n", "mv a d/n; write d/n", "access widens"),
    ],
)
async def test_a_late_remote_call_needs_the_guards(
    autojump_clock, monkeypatch, local, remote, message
):
    case = Case((local,), tuple(remote.split("; ")))
    await check(case)
    monkeypatch.setattr(reintegrate, "_holds", lambda *_: True)
    with pytest.raises(AssertionError, match=message) as caught:
        await check(case)
    assert caught.value.case.fault == "late remote"


async def test_a_late_local_call_needs_a_frozen_log(autojump_clock, monkeypatch):
    case = Case(("write a", "write a"), ())
    await check(case)
    monkeypatch.setattr(SendProgress, "freeze", lambda *_: None)
    with pytest.raises(AssertionError) as caught:
        await check(case)
    assert caught.value.case.fault == "late local"


async def test_a_conflict_in_flight_keeps_its_directory_private(autojump_clock):
    (tree, listed), _ = await run(Case(("rm d/c", "chmod d 755"), ("write d/c",), "late local", 1))
    assert (tree["d"][1], listed) == ("0o700", ["remove/update", "update/update"])


@pytest.mark.parametrize(
    ("local", "remote", "fault", "at", "kinds", "public"),
    [
        ("write a; mv a d/n", "mv a n", "late remote", 2, "moved/moved", "n"),
        ("write e/n; chmod e 700", "chmod e 775", "late remote", 2, "update/update", "e/n"),
        ("ln d/c n; append n; rm n", "rm d/c", "late local", 1, "remove/update update/remove", "n"),
    ],
)
async def test_a_late_call_follows_the_applied_transactions(
    autojump_clock, local, remote, fault, at, kinds, public
):
    (tree, listed), _ = await run(Case(local.split("; "), (remote,), fault, at, is_stepwise=True))
    assert listed == kinds.split()
    assert all(int(tree[one][1], 8) & 0o004 for one in (public, public.partition("/")[0]))


async def test_a_late_chmod_does_not_show_a_kept_file_that_is_not_cached(autojump_clock):
    local = "rm d/c", "write a", "chmod d 755"
    (tree, listed), _ = await run(Case(local, ("write d/c",), "late local", 2, is_stepwise=True))
    assert (tree["d"][1], listed) == ("0o700", ["remove/update", "update/update"])


async def test_a_directory_that_is_removed_between_two_transactions_is_recreated(autojump_clock):
    local, remote = ("chmod d 755", "write d/c"), ("chmod d 755", "rm d")
    (tree, listed), _ = await run(Case(local, remote, "late remote", 1, is_stepwise=True))
    assert (tree["d/c"][0], listed) == (["local1"], ["update/remove"] * 2)


@pytest.mark.parametrize("local", ["chmod d 755", "mv d/e n"])
async def test_a_late_write_in_a_large_directory_stays_private(autojump_clock, monkeypatch, local):
    monkeypatch.setattr(views, "GUARDED_MAX", 1)
    more = "mkdir d/e 755", "write d/e/c"
    (tree, listed), _ = await run(Case((local,), ("write d/e/c",), "late remote", 1, base=more))
    assert (tree["d"][1], tree["d/e/c"][0], len(listed)) == ("0o700", ["remote0"], 1)


@pytest.mark.parametrize(
    "remote",
    [
        "mkdir d/e 755; mv d/c d/e/c; mv d/e n",
        "mkdir d/e 755; mkdir d/e/e 755; mv d/c d/e/e/c; mv d/e n",
        "mkdir d/e 755; ln d/c d/e/c; mv d/e n",
    ],
)
async def test_a_late_move_of_a_new_remote_parent_exposes_nothing(autojump_clock, remote):
    await check(Case(("write d/c",), remote.split("; ")))


@pytest.mark.parametrize(
    "local",
    [
        "chmod d 755; mv d/c d/e/c",
        "mv d/c d/e/c; chmod d 755",
        "chmod d 755; ln d/c d/e/n",
        "mv d/c d/c~; chmod d 755; swap d/c~ d/e/c",
    ],
)
@pytest.mark.parametrize("remote", ["append d/c; mv d/e e/e", "mv d/e e/e; append d/c"])
@pytest.mark.parametrize("is_stepwise", [False, True])
async def test_a_move_exposes_no_write_in_a_directory_that_stays_private(
    autojump_clock, local, remote, is_stepwise
):
    more = "mkdir d/e 755", "write d/e/c"
    await check(Case(local.split("; "), remote.split("; "), is_stepwise=is_stepwise, base=more))


@pytest.mark.parametrize(
    ("local", "remote"),
    [
        ("write e/c", "chmod d 755"),
        ("write e/c", "chmod e 755"),
        ("write d/n; ln d/n e/n", "chmod e 755"),
        ("ln d/c d/e/n", "append d/c; mv d/e n"),
        ("write d/c", "mv e/c n"),
        ("rm d; write e/c", "mv d/c b"),
        ("write d/c; chmod e 755", "write a"),
        ("ln d/c n; chmod d 755", "append d/c; rm d"),
        ("swap b d/c; ln b n", "append d/c"),
        ("append e/c; rm d/c", "chmod d 755"),
        ("write d/c; chmod e 755", "write d/c"),
        ("write d/c; rm d", "write d/c; chmod d 755"),
    ],
)
async def test_each_name_of_a_private_file_is_protected(autojump_clock, local, remote):
    more = "chmod e 700", "mkdir d/e 755", "ln d/c e/c"
    await check(Case(local.split("; "), remote.split("; "), base=more))


@pytest.mark.parametrize(
    ("local", "remote"),
    [
        ("mv d/e e/e; mv d e/d", "chmod e 755"),
        ("mv d/e/c d/c", "chmod d 755; mv d/e e/e"),
        ("write d/c; mv d/c e/n", "chmod d 755"),
        ("append d/n; mv d/n e/n", "chmod d 755"),
        ("append d/e/c; mv d/e e/e", "chmod d 755"),
        ("write d/e/c; mv d/e e/e; chmod d 755", "chmod d 755"),
    ],
)
async def test_a_move_between_private_directories_exposes_nothing(autojump_clock, local, remote):
    more = "chmod e 700", "mkdir d/e 755", "write d/e/c"
    await check(Case(local.split("; "), remote.split("; "), is_stepwise=True, base=more))


async def test_a_conflict_copy_stays_while_the_cache_shows_another_name_of_it(autojump_clock):
    local = "write d/c", "chmod a 600", "rm d/c"
    case = Case(local, ("write d/c",), "late local", 2, is_stepwise=True, base=("ln d/c e/c",))
    (tree, _), _ = await run(case)
    assert ["local0"] in [tokens for tokens, *_ in tree.values()]


@pytest.mark.parametrize("remote", ["chmod e 700", "mv e d/e", "mv e/e d/e"])
async def test_a_move_exposes_no_write_below_a_new_private_ancestor(autojump_clock, remote):
    """Both remote calls come before the plan, or both between the plan and its sending."""
    more = "mkdir e/e 755", "write e/e/c"
    path = {"chmod e 700": "e/e/c", "mv e d/e": "d/e/e/c", "mv e/e d/e": "d/e/c"}[remote]
    for fault in ("", "late remote"):
        case = Case(("mv e/e/c n",), (remote, f"write {path}"), fault, 1, late_calls=2, base=more)
        (tree, listed), _ = await run(case)
        assert (tree[path][0], listed) == (["remote1"], ["moved/moved"])


@pytest.mark.parametrize(
    ("local", "remote", "kinds", "contents"),
    [
        ("append a", "append a", "", {"a": "base0 remote0 local0"}),
        ("record a", "append a", "update/update", {"a": "base0 remote0"}),
        ("append a", "record a; append a", "update/update", {"a": "base0 remote0\0 remote1"}),
        ("record a", "mv a n", "", {"n": "base0 local0\0"}),
        ("append a", "write a", "update/update", {"a": "remote0"}),
        ("write a; append a", "append a", "update/update", {"a": "base0 remote0"}),
        ("write a", "mv a a~; write a", "update/update", {"a": "remote1", "a~": "base0"}),
        ("rm a; write a", "mv a n", "update/update", {"a": "local1", "n": "base0"}),
        (
            "append a; mv a a~; append a",
            "append a",
            "",
            {"a": "local2", "a~": "base0 remote0 local0"},
        ),
        ("mv a n; mv b a; rm n", "mv b e/b", "moved/moved remove/update", {"a": "base0"}),
        ("rm d", "mv d e/d", "remove/update", {"e/d/c": "base4"}),
        ("rm d/c", "mv d/c n; rm d; mkdir d 700; mv n d/c", "", {"d/c": ""}),
        ("mv d/c d/n", "mv d/c n; rm d; mkdir d 700; mv n d/c", "", {"d/n": "base4"}),
        ("mkdir n 700; write n/c", "mkdir n 755", "name/name", {"n/c": ""}),
        ("mkdir n 755; write n/c", "mkdir n 755; write n/d", "", {"n/c": "local1"}),
        ("write d/c", "mv d/c n", "update/update", {"n": "base4", "d/c": "local0"}),
        ("write d/c", "mkdir d/e 755; mv d/c d/e/c", "", {"d/e/c": "local0"}),
        ("write n; chmod n 600; mv n b", "chmod b 644", "update/update", {"b": "local0"}),
    ],
)
async def test_only_calls_that_commute_are_merged(autojump_clock, local, remote, kinds, contents):
    (tree, listed), *_ = await run(Case(local.split("; "), remote.split("; ")))
    assert listed == kinds.split()
    assert {path: " ".join(tree.get(path, [[]])[0]) for path in contents} == contents


@pytest.mark.parametrize(
    ("local", "remote", "backup"),
    [
        ("mv a n; write n; write a", "write a", "n"),
        ("mv a a~; write a~; write a", "rm a", "a~"),
        ("mv a a~; write a~; mv a~ n; write a", "write a", "n"),
        ("mv d/c d/c~; write d/c~; chmod d 755; write d/c", "write d/c", "d/c~"),
        ("mv a a~; write a~; write a", "mv a n", "a~"),
        ("mv a a~; append a~; write a", "append a", "a~"),
        ("mv d/c n; write n; chmod d 755; write d/c", "write d/c", "n"),
    ],
)
async def test_a_write_to_a_backup_arrives_once(autojump_clock, local, remote, backup):
    case = Case(local.split("; "), [remote])
    (tree, _), _ = await run(case)
    assert [path for path, (tokens, *_) in tree.items() if "local1" in (tokens or ())] == [backup]
    await check(case)


@pytest.mark.parametrize(
    ("local", "remote"),
    [
        ("mv a d/c; chmod d 755", "mv a n"),
        ("mv a d/c; chmod d 755", "append d/c; mv a e/n"),
        ("mv a d/c; chmod d 755", "write d/c"),
        ("write d/c; mv d/c a; chmod d 755", "append d/c"),
        ("mv d/c e/n; write n; mv n d/c; chmod d 755", "write d/c"),
        ("mv d/c d/n; mv d/n e/n; chmod e 700", "write d/c"),
    ],
)
async def test_a_directory_stays_private_if_a_file_in_it_is_not_replaced(
    autojump_clock, local, remote
):
    """The move that would have replaced or removed the file conflicts, or is refused."""
    await check(Case(local.split("; "), remote.split("; ")))


@pytest.mark.full
@pytest.mark.parametrize(
    ("local", "remote"),
    [
        ("ln d/c e/c; append d/c; rm e/c", "rm d/c"),
        ("append n; swap d/c n; write d/c", ""),
        ("swap a d/c; rm d/c; write d/c", "rm d"),
        ("append d/c; mv d/c b-wal", "mkdir b-wal 700"),
        ("swap d/c e; ln e n", "write d/c"),
        ("rm d/c; chmod d 755", "write d/c"),
        ("chmod d 755; rm d/c", "write d/c"),
        ("write d/c; chmod d 755", "append d/c"),
        ("chmod d/c 600; chmod d 755", "chmod d/c 664"),
        ("mv b d/n; chmod d/n 644", "chmod d 755"),
        ("write b; chmod b 644", ""),
        ("write d/c; mv d/c n", ""),
        ("mv b e/c; chmod e/c 700; write b", ""),
        ("xattr d/c; append d/c", "ln d/c e/n"),
        ("chmod d/c 700; ln d/c e/c", ""),
        ("mv d/c e/n; chmod e/n 700; write e/n", "write d/c"),
        ("write a.new; mv a.new a", "mv a e/n"),
        ("write n; swap d/c n", "rm d"),
        ("mv d/c b; ln b d/c; write d/c.new; mv d/c.new d/c", ""),
        ("swap b d/c; write d/c.new; mv d/c.new d/c", "mv b b~; mv d/c b"),
        ("mv a e/c; chmod e 700; rm e", ""),
        ("mv d/c d/c~; write d/c", "chmod d/c 755; chmod d 755"),
        ("write b-wal; rm a; write a; swap a b-wal", ""),
        ("mv a a~; write a~; write a", "mv a n"),
        ("mv b d/n; chmod d/n 755", "mv b n"),
        ("swap d/c b; chmod d/c 755", "rm d/c"),
        ("write n; swap a n; mv a d/n", "mv a e/n"),
        ("mv d/c e/n; mkdir d/c 755; swap e d/c", "write d/c"),
        ("swap b a; mv b a", ""),
        ("ln a n", "mv a d/n; write d/n"),
        ("write d/c; chmod d 755; rm d/c", ""),
        ("chmod d/c 600; chmod d 755; rm d/c", ""),
        ("write d/c; mv d/c n; mkdir e/n 755; rm n", ""),
        ("write d/c; ln d/c n; rm d/c; rm n", ""),
        ("write d/c; chmod d 755; mv a d/c", ""),
        ("mv d/c b; mv b d/c", ""),
        ("mv d/c a; chmod a 700; rm a; write a", ""),
    ],
)
async def test_rare_pairs(autojump_clock, local, remote):
    histories = (tuple(filter(None, one.split("; "))) for one in (local, remote))
    await check(Case(*histories, is_stepwise=True))


@pytest.mark.parametrize("is_stepwise", [False, True])
@pytest.mark.parametrize(
    "local", ["write e/s/x; mv d/c e/s/x; rm a", "rm a; chmod d 771; write d/n; mv b d/n"]
)
async def test_a_link_that_is_replaced_later_is_no_conflict(autojump_clock, local, is_stepwise):
    links = "mkdir e/s 727", "ln a d/n", "ln a e/s/x"
    await check(Case(tuple(local.split("; ")), (), is_stepwise=is_stepwise, base=links))


@pytest.mark.parametrize(
    ("local", "remote", "fault"),
    [
        ("acl p/q; chmod p/q 750", "chmod p 755", ""),
        ("acl p/q; chmod p/q 750; write p/q/n", "chmod p 755", ""),
        ("acl p/q; chmod p/q 755", "chgrp p 2000; chgrp p 1000", "late remote"),
    ],
)
@pytest.mark.parametrize("is_stepwise", [False, True])
async def test_a_mode_does_not_apply_without_the_acl_that_it_was_meant_for(
    autojump_clock, local, remote, fault, is_stepwise
):
    await run(private_case(local, remote, fault=fault, at=1, is_stepwise=is_stepwise))


async def test_a_conflict_names_the_refused_acl_beside_the_refused_mode(autojump_clock):
    laptop = offline_cache()
    play(laptop, ("acl d", "chmod d 755"), "local")
    play(laptop.servers, ("chmod d 710",), "remote")
    await laptop.reintegrate(None)
    ((_, conflict),) = laptop.local.conflicts.all()
    assert "system.posix_acl_access" in conflict.detail
    assert "0o755 locally" in conflict.detail


async def test_a_name_of_the_remote_version_is_not_reported_as_moved(autojump_clock):
    laptop = offline_cache(("ln a e/g",))
    play(laptop, ("write a", "mv e/g e/h"), "local")
    play(laptop.servers, ("write a",), "remote")
    await laptop.reintegrate(None)
    details = {one.path: one.detail for _, one in laptop.local.conflicts.all()}
    assert details["/e/g"].endswith("the servers have another file under its old name")
