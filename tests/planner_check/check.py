"""Checks the reintegration of one history against another: ``check.py short 2``, ``check.py
private 2``, ``check.py random FIRST COUNT`` or ``check.py random-private FIRST COUNT``.
`docs/design/offline-operation.md` lists the properties."""

import sys
from collections import Counter
from functools import cache
from itertools import islice, pairwise, product
from random import Random
from typing import NamedTuple
from unittest.mock import patch

import click
import trio
import trio.testing
from tidefs.client.coda.reintegration import sender
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.process.process import tune_memory
from tidefs.metaserver.state.operations import reintegrate
from tidefs.tests.client.conftest import FakeCluster
from tidefs.tests.client.disconnected.offline import check_derived_records
from tidefs.tests.planner_check.histories import (
    CALLS,
    PATHS,
    PRIVATE_CALLS,
    PRIVATE_TREE,
    TREE,
    access_of,
    play,
    random_history,
    short_histories,
)
from tidefs.tests.planner_check.world import Cache, Servers, hoarded, refresh, walk
from tidefs.tests.readers import READ, READERS, SEARCH, STRANGER


class Case(NamedTuple):
    """``at`` counts from 1 on. The faults:

    - ``quota``, ``denied``: the servers refuse the step ``at``.
    - ``killed before``, ``killed after``: the mount is killed at the batch ``at``.
    - ``late local``, ``late remote``: the last ``late_calls`` of that side are made after the plan
      ``at``, before that plan is sent.

    ``base``: calls that extend the common tree. ``is_refreshed``: the cache learns the remote calls
    before its log is sent, as on a weak connection.
    """

    local: tuple
    remote: tuple
    fault: str = ""
    at: int = 0
    is_stepwise: bool = False
    late_calls: int = 1
    base: tuple = ()
    is_refreshed: bool = False


class Seen(NamedTuple):
    """A tree by path, the tokens in its files, and each token with each user who can read it."""

    tree: dict
    tokens: set
    public: set


def seen(machine):
    found = Seen({}, set(), set())
    admitted = {"": READERS}
    for path, (*_, inode) in walk(machine.tables):
        tokens = machine.read(inode.number).decode().split() if inode.kind is Kind.FILE else None
        found.tree[path] = tokens, oct(inode.mode), dict(machine.tables.xattrs.of(inode.number))
        assert len(set(tokens or ())) == len(tokens or ()), "an append is repeated"
        found.tokens.update(tokens or ())
        access, wanted = access_of(machine.tables, inode), SEARCH if tokens is None else READ
        arriving = admitted[path.rpartition("/")[0]]
        admitted[path] = [reader for reader in arriving if access.admits(reader, wanted)]
        found.public.update(product(tokens or (), admitted[path]))
    return found


@cache
def _start(more=()):
    cluster = FakeCluster()
    session = cluster.open_session()
    servers = Servers(dict(cluster.state.tables.kv.scan(b"")), session)
    assert play(servers, TREE + more, "base") == TREE + more
    return dict(servers.tables.kv.scan(b"")), session, hoarded(servers)


def offline_cache(base=()):
    """A cache of the common tree, with an empty log."""
    pairs, session, journal = _start(base)
    return Cache(Servers(pairs, session), journal)


class Side:
    """Makes the calls of one side. ``seen``: its tree, and the tokens that its own calls leave.

    A late call can meet work of the other side that has already been merged. As on one machine, it
    may remove that work (``removed_late``), or give it readers (``shown_late``).
    """

    def __init__(self, name, machine, case):
        self.name, self._machine = name, machine
        self.once_public, self.removed_late, self.shown_late = set(), set(), set()
        self._public_after = []
        calls = getattr(case, name)
        self._early = len(calls) - (case.late_calls if case.fault == f"late {name}" else 0)
        self._late = calls[self._early :]
        self.made = play(machine, calls[: self._early], name, self._note_public)
        self.seen = seen(machine)

    def _note_public(self):
        public = seen(self._machine).public
        self.once_public |= public
        self._public_after.append((self._machine.clock.now_ns, public))

    def hidden_at(self, time_ns):
        """The tokens from which the call at this time has taken readers."""
        for (start_ns, before), (end_ns, after) in pairwise(self._public_after):
            if start_ns < time_ns <= end_ns:
                return before - after
        return set()

    def call_late(self):
        if not self._late:
            return
        before = seen(self._machine)
        self.made += play(self._machine, self._late, self.name, self._note_public, self._early)
        after = seen(self._machine)
        self.removed_late = before.tokens - after.tokens
        self.shown_late = after.public - before.public
        hidden = {one for one in before.public - after.public if one[0] in after.tokens}
        self.seen = Seen(
            after.tree,
            (self.seen.tokens - self.removed_late) | (after.tokens - before.tokens),
            (self.seen.public - hidden) | self.shown_late,
        )


class Race:
    """Makes the late call, and notes the readers that the transactions before it justify."""

    def __init__(self, case, laptop, local, remote):
        self._case, self._laptop, self._local, self._remote = case, laptop, local, remote
        self._released = set()
        self.opened = set()
        """The tokens of already listed conflicts that the late local call would also show on a
        connected mount."""

    def before_send(self):
        case, laptop = self._case, self._laptop
        # The plan in flight precedes a local call. Its guards put it behind a remote call.
        if (case.fault, laptop.plans) in (("late local", case.at + 1), ("late remote", case.at)):
            self._released = self._local.once_public & seen(laptop.servers).public
        if laptop.plans == case.at:
            if case.fault == "late local" and self._conflicts():
                self.opened = self._shown_when_connected()
            self._local.call_late()
            self._remote.call_late()

    def not_withdrawn(self):
        """The tokens that their author had made public on the servers before the late call, if the
        call that hides them is listed as a conflict."""
        hidden = (self._local.hidden_at(one.time_ns) for one in self._conflicts())
        return self._released & set().union(*hidden)

    def _conflicts(self):
        return [one for _, one in self._laptop.local.conflicts.all()]

    def _shown_when_connected(self):
        servers = self._laptop.servers
        copy, before = Servers(dict(servers.tables.kv.scan(b"")), servers.session), seen(servers)
        play(copy, self._case.local[-1:], "connected")
        paths = {one.path.lstrip("/") for one in self._conflicts()} & before.tree.keys()
        listed = {token for path in paths for token in before.tree[path][0] or ()}
        return {one for one in seen(copy).public - before.public if one[0] in listed}


async def run(case):
    """Reintegrate, and check the result. Return it, with the faults that the run has places for."""
    pairs, session, journal = _start(case.base)
    servers = Servers(pairs, session)
    laptop = Cache(servers, journal)
    local, remote = Side("local", laptop, case), Side("remote", servers, case)
    if case.is_refreshed:
        refresh(laptop.local.parts, servers)
        laptop.restart()
    servers.kill_at = case.fault.startswith("killed") and (case.at, case.fault.endswith("after"))
    race = Race(case, laptop, local, remote)
    laptop.before_send = race.before_send

    def check_safety(is_complete=False):
        """An incomplete history may show what its author has shown for a while."""
        now, ours, theirs = seen(servers), local.seen, remote.seen
        wanted = {one for one in theirs.tokens if one.startswith("remote") or one in ours.tokens}
        assert wanted <= now.tokens, f"a version vanishes: {wanted - now.tokens}, {now.tree}"
        for side in local, remote:
            leaked = {one for one in now.public - side.seen.public if one[0].startswith(side.name)}
            leaked -= remote.shown_late | race.opened
            # A change of the group or the ACL can both add and remove readers, and so be refused.
            hidden = {one for one in local.once_public if is_complete and one[1] == STRANGER}
            leaked -= (local.once_public - hidden) | race.not_withdrawn()
            assert not leaked, f"access widens: {leaked}, {now.tree}"
        leaked = now.public - ours.public - theirs.public - local.once_public - race.opened
        assert not leaked, f"old data gets readers: {leaked}, {now.tree}"
        return now

    servers.after_batch = check_safety
    with (
        patch.object(reintegrate, "decide", _refusing(case, servers)),
        patch.object(sender, "UNITS_MAX", 1 if case.is_stepwise else sender.UNITS_MAX),
    ):
        await laptop.reintegrate(check_safety)
    now, conflicts = (
        check_safety(case.fault != "denied"),
        [one for _, one in laptop.local.conflicts.all()],
    )
    retained = b"".join(
        laptop.quarantined[int(one.kept.split("/")[1])] for one in conflicts if one.kept
    )
    lost = (
        {one for one in local.seen.tokens if one.startswith("local")}
        - now.tokens
        - remote.removed_late
        - {*retained.decode().split()}
    )
    assert not lost, f"a version vanishes: {lost}, {now.tree}"
    if case.fault != "denied":
        assert not (refused := [one.detail for one in conflicts if one.kind == "refused"]), (
            f"a plan is invalid: {refused}"
        )
    if not remote.made and not (case.fault == "denied" and conflicts):
        assert (now.tree, conflicts) == (local.seen.tree, []), (
            f"one side conflicts: {now.tree}, {conflicts}"
        )
    # A later call could append to a file that the other side has reached already.
    if not case.fault.startswith("late") or (case.fault, case.at) == ("late remote", 1):
        _check_merges(now.tree)
    _check_cache(laptop, servers)
    places = {
        **dict.fromkeys(("quota", "denied"), servers.steps),
        **dict.fromkeys(("killed before", "killed after"), servers.batches),
        **{f"late {side}": laptop.plans for side in ("local", "remote") if getattr(case, side)},
    }
    faults = [(fault, at + 1) for fault, count in places.items() for at in range(count)]
    return (now.tree, sorted(one.kind for one in conflicts)), faults


def _refusing(case, servers):
    """The servers' ``decide``, which refuses one step, and then its repetitions a few times."""
    decide, code = (
        reintegrate.decide,
        {"quota": Code.OVER_QUOTA, "denied": Code.ACCESS_DENIED}.get(case.fault),
    )
    steps, refused = [], []

    def refusing(tables, request, payload, sender):
        if code and tables is not servers.tables:  # else it was rehearsed
            steps.append((type(request), getattr(request, "name", bytes(payload))))
            if len(steps) >= case.at and steps[-1] == steps[case.at - 1] and len(refused) < 2:
                refused.append(request)
                raise TideError(code)
        return decide(tables, request, payload, sender=sender)

    return refusing


def _check_merges(tree):
    """Only lines of text merge ("Conflicts" in `docs/spec/offline.md`)."""
    for path, (tokens, *_) in tree.items():
        added = "".join(one for one in tokens or () if not one.startswith("base"))
        is_merged = "local" in added and "remote" in added
        assert not (is_merged and "\0" in added), f"binary appends are merged: {path}, {tree}"


def _check_cache(laptop, servers):
    """Both sides end equal: whatever the cache would not fetch again is as on the servers."""
    tree, numbers = laptop.local.tree, laptop.numbers
    check_derived_records(tree)
    for path, (*_, now) in walk(servers.tables):
        inode = numbers.to_local(now.number)
        known, copy = tree.inode(inode), laptop.newest(inode)
        assert numbers.to_remote(inode) == now.number, f"the cache confuses inodes: {path}"
        if copy and copy.version == now.data_version:
            assert copy.content == servers.read(now.number), f"the cached data differs: {path}"
        if known and known.change >= now.change:
            fields = "mode", "size", "links", "data_version"
            assert all(getattr(known, one) == getattr(now, one) for one in fields), (
                f"the cached attributes differ: {path}"
            )
        if tree.was_listed(inode, now.data_version):
            entries = {
                one.name: numbers.to_local(one.inode)
                for one in servers.tables.names.listing(now.number, 0)
            }
            assert dict(tree.names(inode)) == entries, f"the cached listing differs: {path}"


async def check(case, choose=list):
    """Check a pair without a fault, and with the faults that ``choose`` selects from all possible
    ones. Return the number of runs."""
    try:
        result, possible = await run(case)
        faults = choose(possible)
        for fault, at in faults:
            case = case._replace(fault=fault, at=at)
            again, *_ = await run(case)
            if "killed" in fault:
                assert again == result, f"a restart changes the result: {result}, {again}"
    except Exception as error:
        error.case = case
        error.add_note(repr(case))
        raise
    return 1 + len(faults)


@cache
def _possible(length, calls, base):
    histories = short_histories(length, calls)
    return [one for one in histories if play(Servers(*_start(base)[:2]), one, "") == one]


def short_cases(length, part=0, parts=1, calls=CALLS, base=()):
    """Each pair of histories whose calls all succeed, with every fault. If ``parts`` has no factor
    in common with the number of histories, both sides vary within a part."""
    histories = _possible(length, calls, base)
    pairs = islice(product(histories[1:], histories), part, None, parts)
    return ((Case(*pair, is_stepwise=True, base=base), list) for pair in pairs)


def private_cases(length, part=0, parts=1):
    """The same for hard links, nested private directories, groups and ACLs."""
    return short_cases(length, part, parts, PRIVATE_CALLS, PRIVATE_TREE)


def random_private_cases(first, count):
    """Longer pairs of those calls, each with one fault."""
    for random in map(Random, range(first, first + count)):
        pair = (tuple(random.choices(PRIVATE_CALLS, k=random.randint(1, most))) for most in (5, 3))
        yield Case(*pair, is_stepwise=random.random() < 0.7, base=PRIVATE_TREE), _one_fault(random)


def _one_fault(random):
    return lambda faults: random.sample(faults, min(1, len(faults)))


def random_cases(first, count):
    """Random pairs, each with one fault."""
    for random in map(Random, range(first, first + count)):
        paths = random.sample(PATHS, random.randint(3, 8))
        local, remote = random_history(random, paths), random_history(random, paths)
        case = Case(
            local,
            remote * (random.random() > 0.1),
            "",
            0,
            random.random() < 0.5,
        )
        yield case, _one_fault(random)


async def shrunk(error):
    """A failure of the same kind with as few calls as possible."""
    case = error.case
    for side in "local", "remote":
        calls = getattr(case, side)
        for at in range(len(calls)):
            smaller = case._replace(fault="", **{side: calls[:at] + calls[at + 1 :]})
            try:
                await check(smaller, lambda faults: [one for one in faults if one[0] == case.fault])
            except Exception as other:
                if _kind(other) == _kind(error):
                    return await shrunk(other)
    return error


def _kind(error):
    return f"{type(error).__name__} {str(error).partition(':')[0]}"


KINDS = {
    "short": short_cases,
    "private": private_cases,
    "random": random_cases,
    "random-private": random_private_cases,
}


async def main(kind, *numbers):
    pairs = runs = 0
    failures = Counter()
    for case, choose in KINDS[kind](*map(int, numbers)):
        pairs += 1
        try:
            runs += await check(case, choose)
        except Exception as error:
            failures[_kind(error)] += 1
            if failures[_kind(error)] <= 4:
                smallest = await shrunk(error)
                click.echo(f"{tuple(smallest.case)}\n    {smallest!r}")
    click.echo(f"{pairs:,} pairs, {runs:,} runs, {failures.total()} failures {dict(failures)}")
    return bool(failures)


if __name__ == "__main__":
    tune_memory()
    sys.exit(trio.run(main, *sys.argv[1:], clock=trio.testing.MockClock(autojump_threshold=0)))
