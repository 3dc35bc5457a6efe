"""Properties of the tables of the life cycle, over all their inputs."""

from itertools import combinations, product

from tidefs.deploy.admin.mirror.life_cycle import (
    PROMOTIONS,
    Copy,
    Finding,
    Phase,
    RoundVerdict,
    Standing,
    are_rivals,
    is_promotable,
    kinship_of,
    round_verdict,
)
from tidefs.fs.messages.volumes import Role

OURS, THEIRS, REPLACED, THIRD = ("a", 1), ("b", 1), ("a", 2), ("c", 1)


def copies(identity, origins):
    yield from (Copy(identity, role, None, None, frozenset({identity}), 0) for role in Role)
    for role, phase, origin, promotions in product(Role, Phase, origins, range(3)):
        yield Copy(identity, role, phase, origin, frozenset({identity, origin}), promotions)


def admitted_rounds():
    sources = [one for one in copies(OURS, [THEIRS, THIRD]) if one.standing in _SOURCES]
    targets = copies(THEIRS, [OURS, REPLACED, THIRD])
    for source, target, is_empty, overwrite in product(sources, targets, *[(False, True)] * 2):
        kinship = kinship_of(source, target, [], is_empty=is_empty)
        verdict = round_verdict(source, target, kinship, overwrite=overwrite)
        if verdict in (RoundVerdict.CONTINUE, RoundVerdict.TAKE_OVER):
            yield source, target, is_empty, overwrite


_SOURCES = Standing.ACTIVE, Standing.RETIRED


def test_no_round_overwrites_a_later_promotion_or_one_in_progress():
    rounds = [*admitted_rounds()]
    assert len(rounds) > 100
    for source, target, _, overwrite in rounds:
        assert target.standing is not Standing.PROMOTING
        if target.is_related(source) and target.promotions >= source.promotions:
            assert target.standing is not Standing.ACTIVE
            assert target.standing is not Standing.RETIRED or (overwrite and source.is_in_service)


def test_files_in_use_are_overwritten_only_on_request_and_only_by_a_relative():
    for source, target, is_empty, overwrite in admitted_rounds():
        if target.standing is Standing.ACTIVE and not is_empty:
            assert overwrite
            assert are_rivals(source, target) or not source.is_in_service


def test_a_promotion_fails_only_if_the_health_has_warned():
    assert PROMOTIONS.keys() == set(Finding)
    for findings in combinations(Finding, 2):
        consequences = [PROMOTIONS[one] for one in findings]
        if not any(one.is_unhealthy for one in consequences):
            assert not any(one.fails_promotion for one in consequences)
        if Finding.SOURCE_MOVED in findings:
            assert not is_promotable([*findings], force=True, is_named=False)
