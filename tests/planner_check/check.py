"""Checks the reintegration of one history against another: ``check.py short 2``, or ``check.py
random FIRST COUNT``. `docs/design/offline-operation.md` lists the properties."""

import sys
from collections import Counter
from functools import cache
from itertools import product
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
from tidefs.tests.planner_check.histories import PATHS, TREE, play, random_history, short_histories
from tidefs.tests.planner_check.world import Cache, Servers, hoarded, walk

FAULTS = "quota", "denied", "killed before", "killed after"


class Case(NamedTuple):
    """``at``: the step that is refused, or the batch at which the mount is killed, from 1 on."""

    local: tuple
    remote: tuple
    fault: str = ""
    at: int = 0
    is_atomic: bool = True
    is_stepwise: bool = False


class Seen(NamedTuple):
    """A tree by path, the tokens in its files, and those that other users can read."""

    tree: dict
    tokens: set
    public: set


def seen(machine):
    found = Seen({}, set(), set())
    for path, (*above, inode) in walk(machine.tables):
        tokens = machine.read(inode.number).decode().split() if inode.kind is Kind.FILE else None
        found.tree[path] = tokens, oct(inode.mode), dict(machine.tables.xattrs.of(inode.number))
        assert len(set(tokens or ())) == len(tokens or ()), "an append is repeated"
        found.tokens.update(tokens or ())
        if inode.mode & 0o004 and all(one.mode & 0o001 for one in above):
            found.public.update(tokens or ())
    return found


@cache
def _start():
    cluster = FakeCluster()
    session = cluster.open_session()
    servers = Servers(dict(cluster.state.tables.kv.scan(b"")), session)
    assert play(servers, TREE, "base") == TREE
    return dict(servers.tables.kv.scan(b"")), session, hoarded(servers)


async def run(case):
    """Reintegrate, and check the result. Return it, with the numbers of steps and batches."""
    pairs, session, journal = _start()
    servers = Servers(pairs, session)
    laptop = Cache(servers, journal)
    once_public = set()
    play(
        laptop,
        case.local,
        "local",
        lambda: once_public.update(seen(laptop).public),
    )
    is_alone = not play(servers, case.remote, "remote")
    ours, theirs = seen(laptop), seen(servers)
    servers.cluster_version -= not case.is_atomic
    servers.kill_at = case.fault.startswith("killed") and (case.at, case.fault.endswith("after"))

    def check_safety(is_complete=False):
        """An incomplete history may show what its author has shown for a while."""
        now = seen(servers)
        wanted = {one for one in theirs.tokens if one.startswith("remote") or one in ours.tokens}
        assert wanted <= now.tokens, f"a version vanishes: {wanted - now.tokens}, {now.tree}"
        for author, side in ("local", ours), ("remote", theirs):
            leaked = {one for one in now.public - side.public if one.startswith(author)}
            leaked -= set() if is_complete else once_public
            assert not leaked, f"access widens: {leaked}, {now.tree}"
        leaked = now.public - ours.public - theirs.public - once_public
        assert not leaked, f"old data gets readers: {leaked}, {now.tree}"
        return now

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
        {one for one in ours.tokens if one.startswith("local")}
        - now.tokens
        - {*retained.decode().split()}
    )
    assert not lost, f"a version vanishes: {lost}, {now.tree}"
    if case.fault != "denied":
        assert not (refused := [one.detail for one in conflicts if one.kind == "refused"]), (
            f"a plan is invalid: {refused}"
        )
    if is_alone and not (case.fault == "denied" and conflicts):
        assert (now.tree, conflicts) == (ours.tree, []), (
            f"one side conflicts: {now.tree}, {conflicts}"
        )
    _check_cache(laptop, servers)
    return (now.tree, sorted(one.kind for one in conflicts)), servers.steps, servers.batches


def _refusing(case, servers):
    """The servers' ``decide``, which refuses one step, and then its repetitions a few times."""
    decide, code = (
        reintegrate.decide,
        {"quota": Code.OVER_QUOTA, "denied": Code.ACCESS_DENIED}.get(case.fault),
    )
    steps, refused = [], []

    def refusing(tables, request, payload):
        if code and not (case.is_atomic and tables is servers.tables):  # else it was rehearsed
            steps.append((type(request), getattr(request, "name", bytes(payload))))
            if len(steps) >= case.at and steps[-1] == steps[case.at - 1] and len(refused) < 2:
                refused.append(request)
                raise TideError(code)
        return decide(tables, request, payload)

    return refusing


def _check_cache(laptop, servers):
    """Both sides end equal: whatever the cache would not fetch again is as on the servers."""
    tree, numbers = laptop.local.tree, laptop.numbers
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
        result, steps, batches = await run(case)
        faults = choose(
            [(one, at + 1) for one in FAULTS for at in range(batches if "killed" in one else steps)]
        )
        for fault, at in faults:
            case = case._replace(fault=fault, at=at)
            again, *_ = await run(case)
            if "killed" in fault and case.is_atomic:
                assert again == result, f"a restart changes the result: {result}, {again}"
    except Exception as error:
        error.case = case
        error.add_note(repr(case))
        raise
    return 1 + len(faults)


def short_cases(length, part=0, parts=1):
    """Each pair of histories whose calls all succeed, with every fault."""
    possible = [
        one for one in short_histories(length) if play(Servers(*_start()[:2]), one, "") == one
    ]
    return (
        (Case(*pair, is_stepwise=True), list)
        for pair in product(possible[1 + part :: parts], possible)
    )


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
            random.random() > 0.2,
            random.random() < 0.5,
        )
        yield case, lambda faults, random=random: random.sample(faults, min(1, len(faults)))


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


async def main(kind, *numbers):
    pairs = runs = 0
    failures = Counter()
    for case, choose in {"short": short_cases, "random": random_cases}[kind](*map(int, numbers)):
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
