"""The logs of all releases lead to the replies and the stores that these releases have recorded,
and then to the same upgraded state, wherever a member begins."""

from dataclasses import fields, replace
from functools import cache

import pytest
from tidefs.fs.messages.base import to_wire
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.entries import LogEntry
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.records import CLUSTER_VERSION
from tidefs.metaserver.upgrade import catalog, refusals
from tidefs.metaserver.upgrade.opening import after_entry, is_upgrading, next_step, open_state
from tidefs.metaserver.upgrade.rules import Rules, rules_at
from tidefs.tests.released import golden_logs

load = cache(golden_logs.load)


def replay(log, start=0, *, compares_digests=True):
    """Apply the entries after the checkpoint at index ``start``; 0: all entries."""
    store = MemoryKeyValue(log.checkpoints.get(start))
    state = open_state(store)
    for entry, recorded in zip(log.entries[start:], log.replies[start:], strict=True):
        reply = state.apply(entry).reply
        assert golden_logs.is_recorded_reply(reply, recorded), (entry, reply, recorded)
        if entry.index in log.checkpoints:
            assert records(state) == log.checkpoints[entry.index], entry.index
        if compares_digests and entry.index in log.digests:
            assert state.digest() == log.digests[entry.index], entry.index
    return state


def records(state):
    return dict(state.tables.kv.scan(b""))


def faults(state):
    """The findings of the state check, except what release 0.2 has left: a tombstone below the copy
    of a chunk (``Rules.copies_drop_tombstones``). It has no effect, and fsck deletes it."""
    return [found for found in check(state) if not found.endswith("it is recorded as removed")]


def upgraded(state, last, *, restarts=False):
    """Apply the entries that a leader logs after ``last``. ``restarts``: after each of them."""
    index = last.index
    while is_upgrading(state):
        index += 1
        step = next_step(state, 12_000)
        state.apply(
            LogEntry(
                index, last.term + 1, last.time_ns, 0, 0, 0, step.METHOD, [*to_wire(step)], b""
            )
        )
        state = open_state(MemoryKeyValue(records(state))) if restarts else after_entry(state)
    assert state.totals.version == CLUSTER_VERSION
    return state


@pytest.mark.parametrize("name", golden_logs.NAMES)
def test_a_log_and_each_of_its_checkpoints_lead_to_one_upgraded_state(name):
    log = load(name)
    last = log.entries[-1]
    state = upgraded(replay(log), last)
    assert faults(state) == []
    assert last.index in log.checkpoints
    for start in log.checkpoints:
        other = upgraded(replay(log, start, compares_digests=False), last, restarts=True)
        assert records(other) == records(state), start


@pytest.mark.parametrize("name", golden_logs.NAMES)
def test_each_checkpoint_is_upgraded_to_a_valid_state(name):
    log = load(name)
    for index, stored in log.checkpoints.items():
        state = upgraded(open_state(MemoryKeyValue(stored)), log.entries[index - 1])
        assert faults(state) == [], index


def replay_logs_below(version):
    """Replay the logs. The order only makes a difference show early: digests are slow."""
    first = {f"unchecked-version-{version - 1}", f"version-{version - 1}-by-0.7"}
    for name in [*sorted(first.intersection(golden_logs.NAMES)), *reversed(golden_logs.NAMES)]:
        replay(load(name), compares_digests=False)
    for name in ["version-3-by-0.7", *golden_logs.NAMES]:
        replay(load(name))


@pytest.mark.parametrize("rule", fields(Rules), ids=lambda rule: rule.name)
def test_a_log_is_replayed_wrongly_without_an_old_rule(rule, monkeypatch):
    def without_it(version, *, is_migrated):
        return replace(rules_at(version, is_migrated=is_migrated), **{rule.name: True})

    monkeypatch.setattr(catalog, "rules_at", without_it)
    with pytest.raises(AssertionError):
        replay_logs_below(rule.metadata["version"])


REFUSED = [(refusal, request) for refusal in refusals.REFUSALS for request in refusal.requests]


@pytest.mark.parametrize(("refusal", "kind"), REFUSED, ids=[kind.__name__ for _, kind in REFUSED])
def test_a_log_is_replayed_wrongly_without_an_old_refusal(refusal, kind, monkeypatch):
    fewer = refusal._replace(requests=[other for other in refusal.requests if other is not kind])
    changed = [fewer if other is refusal else other for other in refusals.REFUSALS]
    monkeypatch.setattr(refusals, "REFUSALS", changed)
    with pytest.raises(AssertionError):
        replay_logs_below(refusal.version)
