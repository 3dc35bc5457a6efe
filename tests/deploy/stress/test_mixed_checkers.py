"""The checkers of the workload ``mixed``, with hand-made histories."""

from math import inf

import pytest
from tidefs.deploy.fstest.stress.checkers.delivery import ChangeResult, Delivery, FileStates
from tidefs.deploy.fstest.stress.checkers.offline_edits import Document, Edit, EditAction
from tidefs.deploy.fstest.stress.checkers.quota_usage import (
    Charge,
    CheckedQuota,
    check_limits,
    check_refusals,
    needs_excuse,
)
from tidefs.deploy.fstest.stress.model import Fault, ViolationError, WorkloadStep

END = WorkloadStep("m1", "read", 100)


def direct(at_s, size=0):
    step = WorkloadStep("m1", f"change at {at_s}", at_s, at_s + 1)
    return Delivery(step, at_s, size, at_s + 1, is_complete=True, is_direct=True)


def offline(at_s, size=0):
    """A change of the laptop, which reintegrates from 20 to 22."""
    return Delivery(
        WorkloadStep("laptop", f"change at {at_s}", at_s, at_s), 20, size, 22, is_complete=True
    )


def edited(ours_at_s, ours=EditAction.OVERWRITE, theirs=EditAction.OVERWRITE, stale_s=0):
    """Both mounts have edited the first version. The laptop cached it at 5."""
    first = Edit(EditAction.CREATE, direct(0), 0, None, b"first")
    content = None if theirs is EditAction.REMOVE else b"theirs"
    edits = [first, Edit(theirs, offline(10), 10, first, content, cached_s=5)]
    if ours_at_s is not None:
        edits.append(Edit(ours, direct(ours_at_s), ours_at_s, first, b"ours"))
    return Document("doc", stale_s, edits)


@pytest.mark.parametrize(
    ("document", "files", "kept", "is_allowed"),
    [
        (edited(None), [b"theirs"], [], True),
        (edited(None), [b"first"], [], False),
        (edited(None), [b"first"], [b"theirs"], True),
        (edited(None), [b"theirs", b"thei"], [], False),
        (edited(None, theirs=EditAction.REMOVE), [], [], True),
        (edited(12), [b"ours", b"theirs"], [], True),
        (edited(12), [b"theirs"], [], False),
        (edited(12), [b"ours"], [], False),
        (edited(12, theirs=EditAction.REMOVE), [], [], False),
        (edited(21), [b"ours"], [], True),  # the last writer wins
        (edited(21), [b"theirs"], [], False),  # a reintegration never does
        (
            edited(21, theirs=EditAction.REPLACE),
            [b"theirs"],
            [],
            True,
        ),  # written to an unlinked file
        (edited(21, EditAction.REPLACE, EditAction.REPLACE), [b"theirs"], [], False),
        (edited(30), [b"ours"], [], False),
        (edited(30, stale_s=60), [b"ours"], [], False),
        (edited(30, EditAction.REPLACE, EditAction.REPLACE, stale_s=60), [b"ours"], [], True),
    ],
)
def test_versions_survive_unless_a_connected_mount_replaces_them(document, files, kept, is_allowed):
    named = {f"doc.{at}": content for at, content in enumerate(files)}
    if is_allowed:
        assert document.check_survival(named, kept, END)
    else:
        with pytest.raises(ViolationError):
            document.check_survival(named, kept, END)


def test_a_doubtful_edit_is_counted_only_if_it_has_done_damage():
    document = edited(12)
    document.edits[-1].delivery.is_doubtful = True
    document.check_survival({"doc": b"ours", "doc.1": b"theirs"}, [], END)
    assert not document.ledger.usages()
    document.check_survival({"doc": b""}, [], END)
    assert [(one.excuse.name, one.count) for one in document.ledger.usages()] == [
        ("lost-change", 1)
    ]


def test_a_doubtful_edit_excuses_no_loss_of_a_later_version():
    document = edited(2)
    document.edits[-1].delivery.is_doubtful = True
    with pytest.raises(ViolationError):
        document.check_survival({"doc": b"first"}, [], END)


@pytest.mark.parametrize(
    ("ours_at_s", "expected"), [(None, False), (2, False), (6, True), (21.5, True), (30, False)]
)
def test_only_a_concurrent_edit_explains_a_conflict(ours_at_s, expected):
    assert edited(ours_at_s).has_concurrent_edits() == expected


@pytest.mark.parametrize(
    ("began_s", "expected"),
    [(-5, [None]), (0.5, None), (5, [b"a"]), (10.5, [b"a", b"b"]), (15, [b"b"]), (25, [None])],
)
def test_a_snapshot_has_the_changes_that_had_arrived(began_s, expected):
    states = [(direct(0), b"a", False), (direct(10), b"b", True), (offline(12), None, True)]
    history = FileStates([ChangeResult(*state) for state in states])
    assert history.possible(began_s, began_s + 0.1) == expected


def test_a_file_that_never_reached_the_servers_need_not_be_in_the_trash():
    removal = offline(12)
    assert FileStates([ChangeResult(direct(0), b"a", False)]).is_stored_before(removal)
    assert not FileStates([ChangeResult(offline(10), b"a", False)]).is_stored_before(removal)


@pytest.mark.parametrize(
    ("effects", "began_s", "size", "is_unsynced", "expected"),
    [
        ({"fills_disk": True}, 0, 1, True, True),
        ({"fills_disk": True}, 0, 1, False, False),
        ({"fills_disk": True}, 5, 1, True, False),
        ({"loses_power": True}, 5, 1, True, False),
        ({"loses_power": True}, 5, 20_000, True, True),
        ({"loses_power": True}, 50, 20_000, True, False),
        ({"restarts": ("m1",)}, 0, 1, True, False),
    ],
)
def test_a_fault_makes_few_complete_changes_doubtful(effects, began_s, size, is_unsynced, expected):
    delivery = direct(0, size)
    delivery.syncs_data = not is_unsynced
    delivery.assess([Fault("test", "", began_s, began_s + 1, **effects)])
    assert delivery.is_doubtful == expected


def test_a_power_loss_makes_unsynced_data_doubtful_in_any_mode():
    for syncs_data in True, False:
        delivery = direct(0, 20_000)
        delivery.syncs_data = syncs_data
        delivery.assess([Fault("test", "", 5, 6, loses_power=True)])
        assert delivery.is_doubtful != syncs_data


QUOTAS = [CheckedQuota(None, 100), CheckedQuota(1, 50)]


def test_files_that_exist_at_once_must_fit_into_each_quota():
    first, second = Charge("a", 1, direct(0, 30)), Charge("b", 2, direct(5, 70))
    assert check_limits(QUOTAS, [first, second]) == 2
    for third in Charge("c", 2, direct(9, 1)), Charge("c", 1, direct(2, 21), direct(4)):
        with pytest.raises(ViolationError):
            check_limits(QUOTAS, [first, second, third])
    first.removal = direct(8)
    assert check_limits(QUOTAS, [first, second, Charge("c", 1, direct(9, 30))]) == 3


@pytest.mark.parametrize(
    ("user", "size", "removed_s", "faults", "is_allowed"),
    [
        (1, 21, inf, [], True),
        (1, 20, inf, [], False),
        (2, 70, inf, [], False),
        (2, 71, inf, [], True),
        (2, 71, 5, [], False),
        (2, 71, 5, [Fault("test", "", 4, 8)], True),
        (2, 71, 5, [Fault("test", "", 8, 9)], True),
        (2, 71, 2, [Fault("test", "", 8, 9)], False),
    ],
)
def test_a_refusal_needs_a_used_quota(user, size, removed_s, faults, is_allowed):
    charges = [
        Charge("a", 1, direct(0, 30), direct(removed_s)),
        Charge("b", user, direct(10, size), refused=True),
    ]
    if is_allowed:
        assert check_refusals(QUOTAS, charges, faults) == 1
        assert needs_excuse(QUOTAS, charges, charges[1]) == bool(faults)
    else:
        with pytest.raises(ViolationError):
            check_refusals(QUOTAS, charges, faults)


def test_an_interrupted_removal_may_have_freed_the_space():
    first, second = Charge("a", 2, direct(0, 70)), Charge("b", 2, direct(10, 70))
    first.note_removal(direct(20))
    with pytest.raises(ViolationError):
        check_limits(QUOTAS, [first, second])
    first.removal = Delivery(WorkloadStep("m1", "remove", 5), 5)
    first.note_removal(direct(20))
    assert check_limits(QUOTAS, [first, second]) == 2


def test_estale_needs_a_concurrent_removal_by_another_mount():
    with pytest.raises(ViolationError, match="ESTALE"):
        edited(12, theirs=EditAction.REPLACE).check_stale(WorkloadStep("m1", "read", 21, 22), 21)
    document = edited(12, theirs=EditAction.REMOVE)
    for at_s in (12, 30):
        with pytest.raises(ViolationError, match="ESTALE"):
            document.check_stale(WorkloadStep("m1", "read", at_s, at_s + 1), at_s)
    document.check_stale(WorkloadStep("m1", "read", 21, 22), 21)
    assert [one.excuse.name for one in document.ledger.usages()] == ["removed-file"]
