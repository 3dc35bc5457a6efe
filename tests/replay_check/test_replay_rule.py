"""The replay rule on pairs of histories: see `cases.py` and `oracle.py`."""

from random import Random

import pytest
from tidefs.client.merge.gate import PrivacyGate
from tidefs.client.modlog import replayed_appends
from tidefs.client.modlog.decisions import DecisionFacts, Drop
from tidefs.client.modlog.dependencies import Dependencies
from tidefs.client.modlog.exposure import Exposure
from tidefs.client.modlog.lock_files import Claims
from tidefs.client.modlog.log import Record, WriteBackLog
from tidefs.client.modlog.rule import Rule
from tidefs.client.modlog.transmission import Transmission
from tidefs.metaserver.state.operations import reintegrate
from tidefs.tests.tiers import exhaustive, full, seeds

from .cases import FULL_CLUSTER, FULL_SALVAGE, LATE_REMOTE, Case, all_cases, random_case
from .check import check, check_once
from .local_disk import CALLS, PRIVATE_CALLS

PARTS = 457
SAMPLE = 10


def case_of(local, remote="", **faults):
    return Case(*(tuple(filter(None, one.split("; "))) for one in (local, remote)), **faults)


@pytest.mark.parametrize("part", [(exhaustive if at % 200 else full)(at) for at in range(PARTS)])
@pytest.mark.parametrize("calls", [CALLS, PRIVATE_CALLS], ids=["general", "private"])
async def test_all_cases(autojump_clock, calls, part):
    assert sum([await check(case) for case in all_cases(part, PARTS, calls)])


@pytest.mark.parametrize("calls", [CALLS, PRIVATE_CALLS], ids=["general", "private"])
@pytest.mark.parametrize("seed", seeds(40, quick=2))
async def test_random_cases(autojump_clock, calls, seed):
    random = Random(seed)
    assert sum([await check(random_case(random, calls)) for _ in range(SAMPLE)])


@pytest.mark.parametrize(
    ("local", "remote"),
    [
        ("mv a d/c; chmod d 755", "write d/c"),
        ("write d/c; rm d/c; chmod d 755", "write d/c"),
        ("write d/c; mv a d/c; chmod d 755", "write d/c"),
        ("chmod e 700; ln d/c e/n; write e/n", "chmod d 755"),
        ("chmod e 700; ln d/c e/n; write e/n", "mv d/c n"),
        ("ln d/c e/n; ln d/c n", "write d/c"),
        ("write r/h", "mv p/q e/q; chmod e/q 755"),
        ("write r/h", "chmod r 755"),
        ("write r/h; append p/q/h; chmod r 755", "chmod p/q 755"),
        ("write r/h; write r/h", "ln r/h n"),
        ("write p/n", "acl p"),
        ("write p/n; chmod p/n 640", "chgrp p 2000; chmod p 2750"),
        ("ln d/c n; rm n; write d/c", "chmod d 755"),
        ("ln d/c e/n; rm e/n; ln d/c e/n", "write d/c"),
    ],
)
async def test_no_conflict_copy_or_hard_link_hides_an_exposure(autojump_clock, local, remote):
    assert await check(case_of(local, remote))


@pytest.mark.parametrize("remote", ["write p/n", "chmod p 700"])
async def test_a_change_is_not_taken_for_a_later_one_with_the_same_result(autojump_clock, remote):
    assert await check(case_of("chgrp p 2000; write r/h; chmod p 700", remote))


async def test_a_late_chmod_of_an_unseen_directory_needs_the_fence(autojump_clock, monkeypatch):
    case = case_of("write d/c", "mkdir n 700; mv d/c n/c; chmod n 755", interruption=LATE_REMOTE)

    async def interrupt_everywhere():
        at = 1
        while await check_once(case._replace(at=at)) > at:
            at += 1

    await interrupt_everywhere()
    monkeypatch.setattr(DecisionFacts, "fenced", DecisionFacts.inode)
    with pytest.raises(AssertionError, match="access widens"):
        await interrupt_everywhere()


@pytest.mark.full
async def test_each_call_is_buffered(autojump_clock):
    """The enumeration skips a history whose calls wait for the servers."""
    for call in CALLS:
        first = {"mv n a": "write n"}.get(call, "mkdir n 755")
        needs_first = call in ("mv n a", "write n/c", "chmod n 700", "rmdir n")
        assert await check(Case((first, call) if needs_first else (call,))), call


def loses_the_rest(dropped):
    def lose(self, record, error):
        self._log.give_up(error)
        return dropped(self, record, error)

    return lose


def goes_on_unsaved(wait_saved):
    async def wait(self, replay):
        if not self._log.count:
            await wait_saved(self, replay)

    return wait


def forgets_the_batch(_probe):
    async def forget(self, batch):
        self.end_doubt()
        await self._sender.probe(self._sender.log, self._sender.batch)

    return forget


def returns(value):
    return lambda _original: lambda *_: value


WITHOUT_GATE_FOR_DATA = PrivacyGate, "data", lambda _: lambda *_, **__: None


def forgets_appends(add):
    def forgetting(log, record):
        record.is_append = False
        add(log, record)

    return forgetting


DEFECTS = {
    "one lost lock drops unrelated changes": (
        [(Rule, "dropped", loses_the_rest)],
        case_of("write a", locked=(0,)),
        "an unrelated call suffers",
    ),
    "an append is a write at an offset": (
        [(WriteBackLog, "add", forgets_appends)],
        case_of("append a", "append a"),
        "no merge of appends",
    ),
    "binary appends follow text": (
        [(replayed_appends, "appends_commute", returns(True))],
        case_of("append a; record a", "append a"),
        "binary appends are merged",
    ),
    "text follows binary appends in a chunk": (
        [(replayed_appends, "appends_commute", returns(True))],
        case_of("extend g", "record g; extend g"),
        "binary appends are merged",
    ),
    "directories do not merge": (
        [(Rule, "_may_merge", returns(False))],
        case_of("mkdir n 755; write n/c", "mkdir n 755"),
        "an unrelated call suffers",
    ),
    "data arrives without the chmod before it": (
        [
            (Exposure, "set_attributes", returns(Drop())),
            (Exposure, "may_write", returns(True)),
        ],
        case_of("chmod a 600; append a", "ln a n"),
        "access widens",
    ),
    "a lost lock drops a restriction": (
        [(Record, "restricts", lambda _: False), WITHOUT_GATE_FOR_DATA],
        case_of("mkdir n 755; chmod n 700; write n/c", locked=(1,)),
        "access widens",
    ),
    "a save on full disks leaves no file": (
        [(Dependencies, "_replacement_lacks", returns(None))],
        case_of("write n; mv a b; mv n a; extend a", full=FULL_CLUSTER),
        "no file is left",
    ),
    "a change does not wait for salvage": (
        [(Transmission, "wait_saved", goes_on_unsaved)],
        case_of("patch a", "write a"),
        "overtakes patch a",
    ),
    "changes go on without a salvage disk": (
        [(WriteBackLog, "give_up", returns(None))],
        case_of("patch a", "write a", full=FULL_SALVAGE),
        "overtakes patch a",
    ),
    "no conflict copy": (
        [(Rule, "_keep_both", returns(None))],
        case_of("write a", "write a"),
        "has no conflict copy",
    ),
    "a lost lock voids nothing": (
        [(WriteBackLog, "void", returns([]))],
        case_of("rm a", locked=(0,)),
        "a crashed process changes",
    ),
    "data bypasses the gate": (
        [WITHOUT_GATE_FOR_DATA],
        case_of("write r/h", "mv p/q e/q; chmod e/q 755"),
        "access widens",
    ),
    "a move bypasses the gate": (
        [(PrivacyGate, "name", returns(None))],
        case_of("mv d/c a", "write d/c"),
        "access widens",
    ),
    "a chmod bypasses the gate": (
        [(PrivacyGate, "permissions", returns(None))],
        case_of("chmod d 755", "write d/c"),
        "access widens",
    ),
    "a conflict copy bypasses the gate": (
        [WITHOUT_GATE_FOR_DATA],
        case_of("write s/f", "write s/f"),
        "access widens",
    ),
    "a released lock is not listed": (
        [(Claims, "unreviewed", returns([]))],
        case_of("mkdir n 755; rmdir n", "mkdir n 755; rmdir n"),
        "two owners",
    ),
    "no guards": (
        [(reintegrate, "_holds", returns(True))],
        case_of("rm a", "append a"),
        "a version vanishes",
    ),
    "a batch in doubt is sent again": (
        [(Transmission, "_probe", forgets_the_batch)],
        case_of("append a"),
        "is repeated",
    ),
}


@pytest.mark.parametrize("defect", DEFECTS)
async def test_a_seeded_defect_is_found(autojump_clock, monkeypatch, defect):
    patches, case, message = DEFECTS[defect]
    assert await check(case)
    for owner, name, broken in patches:
        monkeypatch.setattr(owner, name, broken(getattr(owner, name)))
    with pytest.raises(AssertionError, match=message):
        await check(case)


@pytest.mark.parametrize(
    "case",
    [
        case_of("write a; chmod a 600; mv d/c a", "chmod a 600; mv d/c a"),
        case_of("write d/c; mv d/c a; write a", "mv d/c a; chmod a 600"),
        case_of("write a; mv a n", "append a"),
        case_of("write a", "append a; rm a"),
        case_of("write a; ln a n", "mv d/c a; ln a n"),
        case_of("write a; mv a b", "rm a", locked=(1,)),
        case_of("ln a n; write a; mv d/c a", "write a"),
        case_of("chmod d 755; write d/c", "mv d/c a; rm a"),
        case_of("rmdir e; write d/c; write a", "mv d/c a; mv a e/a"),
        case_of("ln a n; rm a", locked=(0,)),
        case_of("ln a n; write a", "mv d/c a", locked=(0,)),
        case_of("ln a n; write n", "mv d/c a", locked=(0,)),
        case_of("mv a n; write a; mv a n", "ln a n"),
        case_of("mv a n; write n; mv n a", "ln a n; write a"),
        case_of("write d/c", "chmod d 755"),
        case_of("write d/c; chmod d 755", locked=(0,)),
        case_of("mv r/h p/n; chmod p/q 755", locked=(0,)),
        case_of("write r/h; chmod p 2750; chgrp p 2000", locked=(0,), full=FULL_SALVAGE),
        case_of("write r/h; chmod p 2750; append p/q/h", "write r/h"),
        case_of("ln a n; mv a e/a; write n", "rm a", locked=(1,)),
        case_of("ln a n; mv a e/a; write e/a", "rm a", locked=(1,)),
    ],
)
async def test_rare_cases(autojump_clock, case):
    assert await check(case)


@pytest.mark.ci
@pytest.mark.parametrize("remote", ["write s/f", "rm s/f", "rm s/f; write s/f"])
async def test_a_conflict_in_a_set_group_id_directory(autojump_clock, remote):
    assert await check_once(case_of("write s/f", remote))
