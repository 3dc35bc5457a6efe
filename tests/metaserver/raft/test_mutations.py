"""Mutation tests: a few random walks detect each member that breaks one rule.

Each mutation is a change to the core's source, and fails with a message if it no longer applies.
Most safety violations are found by the monitor, and some by an assertion in the core.
"""

import pytest

from . import harness
from .mutants import Mutation, mutant
from .nemesis import walk
from .scenes import (
    a_follower_commits_only_records_that_match_the_leader,
    a_late_timeout_now_violates_no_lease,
    a_removed_member_can_be_elected_until_its_removal_is_committed,
)

SEEDS = 150
STEPS = 400

MUTATIONS = {
    "votes-twice": Mutation(
        "election",
        "free = voted_for == sender or (not voted_for and not state.leader_id)",
        "free = True",
    ),
    "commits-by-counting": Mutation(
        "leadership", " and self._log.terms.at(agreed) == self._term:", ":"
    ),
    "votes-before-the-sync": Mutation(
        "election",
        "state.outbox.send(sender, VoteReply(state.term, False, granted))",
        "state.outbox.send(sender, VoteReply(state.term, False, granted))"
        "; state.outbox.early.append(state.outbox.messages.pop())",
    ),
    "asks-for-votes-before-the-sync": Mutation(
        "election",
        "                state.outbox.send(voter, message)",
        "                state.outbox.send(voter, message)"
        "; state.outbox.early.append(state.outbox.messages.pop())",
    ),
    "answers-before-the-sync": Mutation(
        "core",
        "            state.outbox.acknowledge(sender, reply)",
        "            state.outbox.acknowledge(sender, reply)"
        "; state.outbox.early.append(state.outbox.messages.pop())",
    ),
    "never-stores-its-vote": Mutation(
        "core",
        "hard_state = state.hard_state if changed else None",
        "hard_state = None; state.stored_hard_state = state.hard_state",
    ),
    "counts-its-own-unsynced-record": Mutation(
        "leadership", "return self._log.stable_index", "return self._log.last_index"
    ),
    "reads-without-the-lease": Mutation("leadership", "now_ns < self.lease_until_ns", "True"),
    "reads-before-a-commit-of-its-own": Mutation(
        "log", "return self.terms.at(self.commit_index) == term", "return True"
    ),
    "lease-without-drift": Mutation(
        "heartbeats",
        "max(0, vote_timeout_ns - vote_timeout_ns // timing.drift_parts - timing.drift_ns)",
        "vote_timeout_ns",
    ),
    "lease-from-the-answer": Mutation(
        "heartbeats",
        "self.confirmed_ns = self._open.popleft()[1]",
        "self._open.popleft(); self.confirmed_ns = self._open[-1][1] if self._open else 10**18",
    ),
    "forgets-whom-it-heard": Mutation(
        "election_timer",
        '        self._heard_ns = now_ns\n        """When a live',
        '        self._heard_ns = now_ns - timing.election_min_ns\n        """When a live',
    ),
    "votes-though-it-hears-a-leader": Mutation(
        "election_timer",
        "return now_ns - self._heard_ns < self._timing.election_min_ns",
        "return False",
    ),
    "votes-for-shorter-logs": Mutation(
        "log",
        "return (last_term, last_index) >= (self.last_term, self.last_index)",
        "return last_term >= self.last_term",
    ),
    "votes-for-older-logs": Mutation(
        "log",
        "return (last_term, last_index) >= (self.last_term, self.last_index)",
        "return last_index >= self.last_index",
    ),
    "truncates-on-every-append": Mutation(
        "append_entries",
        "if record.index > log.commit_index and log.terms.at(record.index) != record.term:",
        "if record.index > log.commit_index:",
    ),
    "does-not-check-what-is-before": Mutation(
        "append_entries",
        "if previous > log.commit_index and log.terms.at(previous) != message.previous_term:",
        "if previous > log.last_index:",
    ),
    "beats-with-every-commit-index": Mutation(
        "replication",
        "commit_index = min(self._log.commit_index, self.match_index)",
        "commit_index = self._log.commit_index",
    ),
    "one-answer-is-a-majority": Mutation(
        "membership", "return values[(len(values) - 1) // 2]", "return values[-1]"
    ),
    "one-half-of-a-joint-group-decides": Mutation(
        "membership",
        "self.voter_sets = (now.voters, now.voters_before) if now.voters_before else (now.voters,)",
        "self.voter_sets = (now.voters,)",
    ),
    "does-not-wait-for-the-joint-group": Mutation(
        "reconfiguration",
        "if membership.index > log.commit_index or not log.has_committed(self._term):",
        "if not log.has_committed(self._term):",
    ),
    "keeps-a-lost-configuration": Mutation(
        "membership", "        if self.index < index:\n", "        if True:\n"
    ),
    "forgets-the-configuration-of-a-snapshot": Mutation(
        "core", "        state.membership.restored(index, configuration)\n", ""
    ),
    "takes-what-came-meanwhile-for-stored": Mutation(
        "log",
        "                    del self.unstable[:count]\n"
        "                    self.stable_index = record.index",
        "                    self.unstable.clear()\n"
        "                    self.stable_index = self.terms.last_index",
    ),
}

QUICK = {
    "counts-its-own-unsynced-record": 13,
    "forgets-whom-it-heard": 28,
    "reads-before-a-commit-of-its-own": 71,
    "votes-for-older-logs": 27,
}
"""Seeds that are known to find a mutation quickly. They affect only the speed."""

BY_HAND = {
    "goes-silent-outside-the-group": (
        Mutation(
            "membership",
            """return self.is_voter or any(
            self._server in known.voters or self._server in known.voters_before
            for _, known in self._known
        )""",
            "return self.is_voter",
        ),
        a_removed_member_can_be_elected_until_its_removal_is_committed,
    ),
    "lease-after-handing-over": (
        Mutation(
            "leadership",
            "if transfer.successor or transfer.sent_timeout_now:",
            "if transfer.successor:",
        ),
        a_late_timeout_now_violates_no_lease,
    ),
    "believes-every-commit-index": (
        Mutation(
            "append_entries",
            "log.commit(min(message.commit_index, last_new))",
            "log.commit(min(message.commit_index, log.last_index))",
        ),
        a_follower_commits_only_records_that_match_the_leader,
    ),
}
"""Mutations that a few walks are unlikely to find, each with a dedicated test."""


@pytest.mark.parametrize("name", MUTATIONS)
def test_mutation_is_caught(name):
    make = mutant(name, MUTATIONS[name])
    first = QUICK.get(name, 0)
    for seed in range(first, first + SEEDS):
        try:
            walk(seed, STEPS, make)
        except Exception:
            return
    pytest.fail(f"{SEEDS} walks did not notice {name}")


@pytest.mark.parametrize("name", BY_HAND)
def test_mutation_is_caught_by_its_dedicated_test(name, monkeypatch):
    mutation, test = BY_HAND[name]
    test()
    monkeypatch.setattr(harness, "MAKE", mutant(name, mutation))
    with pytest.raises(AssertionError):
        test()
