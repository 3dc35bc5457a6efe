"""Random histories of administration over three clusters keep the rules of mirrors and moves.

A failure prints the commands of its history with their output. `play(seed)` repeats it.
"""

from collections import Counter
from contextlib import contextmanager

import pytest
from tidefs.deploy.admin.mirror import admission, life_cycle, prospects, state, takeover, update
from tidefs.deploy.admin.mirror.life_cycle import Finding, RoundVerdict
from tidefs.fs.messages.volumes import Role
from tidefs.metaserver.state import rights
from tidefs.metaserver.state.operations import moves
from tidefs.metaserver.state.tables.roles import RoleRecord
from tidefs.tests.deploy.admin.mirror_histories import oracle
from tidefs.tests.deploy.admin.mirror_histories.steps import THEMES, play

HISTORIES = 300
IN_ONE_CASE = 4
pytestmark = pytest.mark.full


@pytest.mark.parametrize(
    "first",
    [pytest.param(0, marks=pytest.mark.ci), *range(IN_ONE_CASE, HISTORIES, IN_ONE_CASE)],
)
def test_histories_keep_the_rules(first):
    for seed in range(first, first + IN_ONE_CASE):
        play(seed)


# --- what the histories reach --------------------------------------------------------------------

EVENTS = {
    "round",
    "failed round",
    "killed command",
    "verification",
    "lost state",
    "disaster",
    "return",
    "demotion",
    "promotion",
    "forced promotion",
    "switch",
    "fail-back",
    "move",
    "failed move",
    "reopening",
    "new volume",
    "recreated volume",
    "removed volume",
    "snapshot",
    "removed snapshot",
    "limited access",
    "work within a command",
}
ASSERTIONS = {
    "a refused write (active, standby)",
    "a refused write (active, retired)",
    "a refused write (retained, active)",
    "two active copies",
    "a warning of two active copies",
    "a switch without loss",
    "a check within a command",
    "a read by a user access",
    "a read by a volume access",
    "a read by a path access",
    "a rehearsal of a healthy standby",
    "a promotion of a healthy standby",
    "a stated loss",
}
AFTER_DAMAGE = {Finding.UNVERIFIED, Finding.NO_FURTHER_ROUNDS}
"""These need a restored source or a damaged copy, which no history has."""
RICH_SEEDS = 13, 33, 57, 28, 110, 59, 16
"""With RARE_SCRIPTS, they reach everything. A change of the product may need further seeds."""


async def promotion_after_a_lone_demotion(history):
    source, target, _ = history.clusters
    await history.round(source, target)
    await history.users.work(source)
    await history.demote(source, None)
    await history.promote(target)
    assert history.copy(target, "v").is_standby


async def round_to_the_standby_of_a_former_source(history):
    first, second, third = history.clusters
    await history.round(first, second)
    await history.round(first, third)
    await history.disaster(first)
    await history.promote(second)
    assert "--overwrite" in (await history.round(second, third)).output
    assert (await history.round(second, third, "--overwrite")).code == 0
    assert history.oracle.is_healthy_standby(third)
    await history.promote(third)
    assert "MIRROR_UNPROTECTED" not in history.oracle.surveys[third].alerts


RARE_SCRIPTS = promotion_after_a_lone_demotion, round_to_the_standby_of_a_former_source
"""The steps that few random histories have in this order."""


@contextmanager
def counted_decisions():
    """Count the verdicts and findings of the life cycle. The oracle never sees them."""
    counts, verdict_of = Counter(), admission.round_verdict
    problems_of = prospects.Prospect.problems.fget

    def round_verdict(*arguments, **options):
        counts[verdict := verdict_of(*arguments, **options)] += 1
        return verdict

    def problems(prospect):
        counts.update([*prospect.findings])
        return problems_of(prospect)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(admission, "round_verdict", round_verdict)
        patch.setattr(prospects.Prospect, "problems", property(problems))
        yield counts


@pytest.mark.timeout(3_600)
def test_the_histories_reach_each_step_assertion_verdict_and_finding():
    wanted = {*EVENTS, *ASSERTIONS, *RoundVerdict, *Finding} - AFTER_DAMAGE
    with counted_decisions() as counts:
        for script in RARE_SCRIPTS:
            counts.update(play(1, script))
        for seed in dict.fromkeys([*RICH_SEEDS, *range(HISTORIES)]):
            counts.update(play(seed))
            if not (missing := {one for one in wanted if not counts[one]}):
                break
    assert not missing


# --- the histories find deliberate defects -------------------------------------------------------


def reopened_copy_is_active(patch):
    patch.setattr(moves, "RoleRecord", lambda root, role: RoleRecord(root, Role.ACTIVE))


def detached_copy_is_open_to_users(patch):
    patch.setattr(rights, "check_open_to_users", lambda tables, volume: None)


def data_arrives_before_permissions(patch):
    async def leave_open(self, now):
        """The old permissions stay until the end of the round."""

    patch.setattr(update._Update, "_close", leave_open)


def access_follows_the_path(patch):
    async def end_none(wanted, live, common):
        return []

    patch.setattr(takeover, "end_redirected_accesses", end_none)


def missing_copy_is_no_finding(patch):
    harmless = life_cycle.PROMOTIONS[Finding.EXCLUDED]._replace(is_forcible=False)
    patch.setitem(life_cycle.PROMOTIONS, Finding.NO_COPY, harmless)


def inherited_round_counts(patch):
    patch.setattr(state.MirrorState, "has_own_round", property(lambda self: self.last is not None))


MUTATIONS = [
    (reopened_copy_is_active, 0, oracle.ONE_WRITABLE),
    (detached_copy_is_open_to_users, 1, oracle.NO_MORE_ACCESS),
    (data_arrives_before_permissions, 1, oracle.NO_MORE_ACCESS),
    (access_follows_the_path, 1, oracle.NO_MORE_ACCESS),
    (missing_copy_is_no_finding, 2, oracle.HEALTH_IS_TRUE),
    (inherited_round_counts, 23, oracle.CURRENT_ROUND),
]
"""Each with a seed that finds it, and the rule that it breaks."""
TRIED_MAX = 20


@pytest.mark.parametrize(
    ("mutate", "seed", "rule"), MUTATIONS, ids=[one[0].__name__ for one in MUTATIONS]
)
def test_histories_find_a_defect(monkeypatch, mutate, seed, rule):
    """A change of the product can alter a history, so further seeds of the theme follow. All are
    among those that pass without the defect."""
    mutate(monkeypatch)
    seeds = range(seed, HISTORIES, len(THEMES))[:TRIED_MAX]
    with pytest.raises(oracle.BrokenRuleError) as broken:
        [play(one) for one in seeds]
    assert broken.value.rule == rule
