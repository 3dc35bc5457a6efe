"""The distribution of tests among mounts: concurrent tests share no mount and no directory."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tidefs.deploy.fstest.semantics.catalogue import CATALOGUE
from tidefs.deploy.fstest.semantics.plan import plan_of

selections = st.lists(st.sampled_from(list(CATALOGUE)), min_size=1, unique=True)


def planned(names, *, overlap=True):
    return plan_of("coda", [CATALOGUE[name] for name in names], overlap=overlap)


@given(selections, st.booleans())
def test_each_test_runs_once_on_mounts_of_its_own(names, overlap):
    plan = planned(names, overlap=overlap)
    assert sorted(test.name for share in plan.shares for test in share.tests) == sorted(names)
    for share in plan.shares:
        assert max(test.mounts for test in share.tests) <= len(share.mounts)
        assert max(share.mounts) < plan.mounts
    concurrent = [mount for pair in plan.pairs for mount in pair.mounts]
    assert len(set(concurrent)) == len(concurrent)
    assert len({share.directory for share in plan.shares}) == len(plan.shares)
    assert overlap or len(plan.pairs) <= 1


def test_the_longest_waits_come_first_and_are_divided_evenly():
    assert [[test.name for test in pair.tests[:2]] for pair in planned(CATALOGUE).pairs] == [
        ["read-after-write", "already-open"],
        ["read-after-append", "empty-when-opened"],
    ]


@pytest.mark.parametrize(
    ("names", "mounts"),
    [
        (["own-write"], 1),
        (["own-write", "create-seen", "append"], 2),
        (["last-close"], 3),
        (["create-seen", "delete-seen"], 4),
    ],
)
def test_mounts_are_added_only_to_overlap_waits(names, mounts):
    assert planned(names).mounts == mounts
