"""The workloads in which all mounts share files, on a local directory that the tests damage."""

import errno
import json
import os
import sqlite3
from contextlib import closing, nullcontext
from functools import partial
from math import inf
from pathlib import Path

import pytest
from msgspec.structs import replace
from tidefs.deploy.fstest.stress.checkers import appended, locked_counter, shared_register
from tidefs.deploy.fstest.stress.checkers.costs import Cost, Costs, Harm
from tidefs.deploy.fstest.stress.checkers.exposure import SESSION_EXPIRY_S, ExposedChange, Exposure
from tidefs.deploy.fstest.stress.checkers.locked_counter import Increment, check_counter
from tidefs.deploy.fstest.stress.model import Fault, StressMount, ViolationError, WorkloadStep
from tidefs.deploy.fstest.stress.worker import STATS, ConnectedPeriods, InterruptedByFaultError
from tidefs.deploy.fstest.stress.workloads import appends, counters, registers, transfers
from tidefs.deploy.fstest.testbed.time_source import now_s
from tidefs.tests.deploy.stress.local_round import local_round


def violated(check):
    with pytest.raises(ViolationError) as caught:
        check()
    assert 1 <= len(caught.value.steps) <= 12
    return caught.value.guarantee


@pytest.mark.parametrize("name", ["registers", "appends", "counters", "sqlite"])
@pytest.mark.parametrize(("guarantees", "mounts"), [("strict", 3), ("nfs", 2), ("afs", 1)])
def test_a_local_disk_passes(tmp_path, name, guarantees, mounts):
    with local_round(name, tmp_path, guarantees, mounts) as round_:
        round_.run(60 if name == "registers" else 5)
        round_.fault(restarts=("m1",))
        round_.run(5)
        assert all(round_.check().values())
        assert not round_.excuses()


@pytest.mark.parametrize(
    ("is_synced", "seen", "is_allowed"),
    [(True, 2, True), (True, 1, False), (False, 1, True), (False, 2, False)],
)
def test_an_fsync_publishes_a_file_that_stays_open(is_synced, seen, is_allowed):
    def step(mount, at_s):
        return WorkloadStep(mount, "call", at_s, at_s + 1)

    writer, reader = (StressMount(name, "", "afs") for name in ("m1", "m2"))
    file = shared_register.OpenFile(step("m1", 2), writable=True, closed=step("m1", 20))
    first = shared_register.WriteCall(1, step("m1", 0), ExposedChange(writer, 0, 1))
    file.latest = shared_register.WriteCall(2, step("m1", 4), ExposedChange(writer, 4, 21), file)
    file.latest.synced = step("m1", 6) if is_synced else None
    opened = shared_register.OpenFile(step("m2", 10), writable=False)
    read = shared_register.ReadCall((seen,), step("m2", 12), reader, opened)
    register = shared_register.Register("x", True, writes=[first, file.latest], reads=[read])
    checker = shared_register.RegisterChecker(register, "afs", Exposure())
    if is_allowed:
        assert checker.check_order() == 1
    else:
        assert violated(checker.check_order) == shared_register.SESSION_SEMANTICS


def test_a_local_disk_has_no_session_semantics(tmp_path):
    with local_round("registers", tmp_path, "afs") as round_:
        guarantee = violated(lambda: (round_.run(100), round_.check()))
    assert guarantee in (shared_register.UNCHANGING, shared_register.SESSION_SEMANTICS)


@pytest.mark.parametrize(
    ("name", "guarantee"),
    [("large-1", shared_register.LATEST), (registers.RENAMED, shared_register.LATEST_NAME)],
)
def test_a_register_that_returns_to_an_old_value_is_detected(tmp_path, name, guarantee):
    with local_round("registers", tmp_path) as round_:
        old = (round_.top / name).read_bytes()
        round_.run(60)
        (round_.top / name).write_bytes(old)
        assert violated(round_.check) == guarantee


@pytest.mark.parametrize(
    ("isolated", "harm", "committed_s", "is_allowed"),
    [
        ("m1", Harm.CONFLICT, inf, True),
        ("m1", Harm.CONFLICT, 15, False),
        ("m1", Harm.DELAY, inf, False),
        ("m2", Harm.CONFLICT, inf, False),
    ],
)
def test_only_an_append_that_an_outage_kept_buffered_may_come_late(
    isolated, harm, committed_s, is_allowed
):
    def append(number, mount, at_s, committed_s):
        change = ExposedChange(StressMount(mount, "", "strict"), at_s, committed_s)
        change.file = "log"
        return appended.Append(number, 15, WorkloadStep(mount, "append", at_s, at_s + 1), change)

    outage = Fault("partition", "", 12, 30, isolates=(isolated,), costs=Costs((Cost("log", harm),)))
    written = [append(1, "m1", 10, committed_s), append(2, "m2", 25, 27)]
    checker = appended.AppendChecker(written, "strict", Exposure([outage], least=Harm.LOSS))
    data = appended.record(2, 0) + appended.record(1, 0)
    file = appended.ReadContents("log", data, WorkloadStep("m2", "read", 40, 41))
    if is_allowed:
        assert checker.check(file) == 2
    else:
        assert violated(partial(checker.check, file)) == appended.ORDERED


@pytest.mark.parametrize(
    ("damage", "guarantee"),
    [
        (lambda lines: lines[:-1], appended.COMPLETE),
        (lambda lines: [*lines, lines[1]], appended.INTACT),
        (lambda lines: [*lines[:-1], lines[-1][:-5]], appended.INTACT),
        (lambda lines: [*lines[:-1], bytes(len(lines[-1]))], appended.INTACT),
        (lambda lines: [lines[0], *reversed(lines[1:])], appended.ORDERED),
    ],
)
def test_damaged_appends_are_detected(tmp_path, monkeypatch, damage, guarantee):
    monkeypatch.setattr(appends, "SYNCS", 1)
    with local_round("appends", tmp_path) as round_:
        round_.run(10)
        round_.fault(loses_power=True, isolates=("m1", "m2"))
        path = round_.top / "log-1"
        path.write_bytes(b"".join(damage(path.read_bytes().splitlines(keepends=True))))
        assert violated(round_.check) == guarantee


def test_a_fault_excuses_a_missing_record_but_no_zeros():
    mount, line = StressMount("m1", "", "strict"), appended.record(1, 10)
    step = WorkloadStep("m1", "append", 1.0)
    append = appended.Append(1, len(line), step, ExposedChange(mount, 1.0, failed=True))
    checker = appended.AppendChecker([append], "strict", Exposure())
    assert checker.check(appended.ReadContents("log", b"", step)) == 0
    with pytest.raises(ViolationError, match="are no record"):
        checker.check(appended.ReadContents("log", bytes(len(line)), step))


@pytest.mark.parametrize(("mode", "is_retained"), [("strict", True), ("nfs", False)])
def test_full_disks_excuse_no_loss_of_data_that_strict_has_accepted(mode, is_retained):
    full = Fault("disk-full", "", 0, 10, fills_disk=True)
    change, step = ExposedChange(StressMount("a", "", mode), 1), WorkloadStep("a", "write", 1, 2)
    assert Exposure([full]).is_retained(change, step) is is_retained
    assert not Exposure([full, Fault("kill", "", 3, 4, restarts=("a",))]).is_retained(change, step)


def test_a_fault_excuses_only_the_unsynced_appends_of_its_victim(tmp_path, monkeypatch):
    monkeypatch.setattr(appends, "SYNCS", 0)
    with local_round("appends", tmp_path) as round_:
        first = (round_.top / "log-1").read_bytes()
        round_.run(10)
        (round_.top / "log-1").write_bytes(first)
        round_.fault(isolates=("m1",))
        assert violated(round_.check) == appended.COMPLETE
        round_.fault(isolates=("m2",))
        assert round_.check()[appended.COMPLETE]
        assert round_.excuses() == {"lost-change"}


def test_a_lost_increment_is_detected(tmp_path):
    with local_round("counters", tmp_path) as round_:
        round_.run(10)
        (round_.top / counters.FLOCK).write_bytes(b"0" * counters.DIGITS)
        assert violated(round_.check) == locked_counter.NO_LOST_UPDATE


def increment(mount, at, value, token, held_s=1):
    lock, read, write = (
        WorkloadStep(mount, "", at + 0.1 * n, at + 0.1 * n + 0.05) for n in range(3)
    )
    unlock = WorkloadStep(mount, "", at + held_s, at + held_s + 0.05)
    change = ExposedChange(StressMount(mount, "", "strict"), at, unlock.ended_s, unlock.ended_s)
    return Increment(change, lock, token, value, read, write, unlock)


def test_only_a_lost_session_ends_a_lock():
    history = [increment("a", 0, 0, 1, held_s=20), increment("b", 15, 0, 2)]
    assert violated(lambda: check_counter("c", history, Exposure())) == locked_counter.EXCLUSIVE
    paused = Exposure([Fault("pause", "", 0.5, 19, isolates=("a",))])
    assert check_counter("c", history, paused) == history
    assert [(one.excuse.name, one.first.mount) for one in paused.ledger.usages()] == [
        ("lost-lock", "a")
    ]


def test_a_descriptor_that_was_open_offline_may_lock_a_conflict_copy():
    history = [increment("a", 30, 0, 1, held_s=5), increment("b", 32, 0, 2)]
    reconnected = Exposure([], lambda mount, began_s, ended_s: mount == "a" or began_s > 20)
    assert violated(lambda: check_counter("c", history, reconnected)) == locked_counter.EXCLUSIVE
    history[1].change.began_s = 10
    assert check_counter("c", history, reconnected) == history[:1]


@pytest.mark.parametrize(("mount", "token"), [("b", 5), ("a", 4)])
def test_a_token_that_does_not_increase_is_detected(mount, token):
    history = [increment("a", 0, 0, 5), increment("a", 2, 1, 5), increment(mount, 4, 2, token)]
    assert check_counter("c", history[:2], Exposure())
    assert violated(lambda: check_counter("c", history, Exposure())) == locked_counter.TOKENS


@pytest.mark.parametrize(
    ("script", "guarantee"),
    [
        ("update accounts set balance = balance + 1 where id = 0", transfers.BALANCED),
        ("update accounts set balance = 1000; delete from transfers", transfers.DURABLE),
        ("pragma writable_schema = on; update sqlite_master set rootpage = 2", transfers.INTACT),
    ],
)
def test_a_damaged_database_is_detected(tmp_path, script, guarantee):
    with local_round("sqlite", tmp_path) as round_:
        round_.run(4)
        with closing(sqlite3.connect(round_.top / "bank.db")) as database:
            database.executescript(script)
        assert violated(round_.check) == guarantee


def interrupt_a_transfer(round_, **effects):
    """Make a fault hit the commit of m1."""

    class Interrupted(sqlite3.Connection):
        def execute(self, statement, *values):
            if statement == "commit":
                round_.fault(**effects)
                raise OSError(errno.EIO, "lost")
            return super().execute(statement, *values)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sqlite3, "connect", partial(sqlite3.connect, factory=Interrupted))
        with pytest.raises(InterruptedByFaultError):
            round_.workload.step(round_.workers[0])
    round_.workers[0].wait_until_mounted()


@pytest.mark.parametrize(("mode", "effect"), [("strict", "isolates"), ("nfs", "restarts")])
def test_no_fault_excuses_a_damaged_database(tmp_path, monkeypatch, mode, effect):
    monkeypatch.setattr(transfers, "WRITES", 1)
    with local_round("sqlite", tmp_path, mode, 2, seed=2, mode=mode) as round_:
        interrupt_a_transfer(round_, **{effect: ("m1",)})
        round_.run(1)
        with closing(sqlite3.connect(round_.top / "bank.db")) as database:
            database.executescript("update accounts set balance = 0")
        assert violated(round_.check) == transfers.BALANCED


def test_damage_counts_as_a_failed_read_only_while_reads_fail(tmp_path):
    def failing(descriptor, length, offset, pread=os.pread):
        if Path(f"/proc/self/fd/{descriptor}").readlink().name != "bank.db":
            return pread(descriptor, length, offset)
        raise OSError(errno.EIO, "lost")

    with local_round("sqlite", tmp_path, mounts=1) as round_:
        os.truncate(round_.top / "bank.db", 4096)
        round_.log.begin(Fault("test", "", now_s() - SESSION_EXPIRY_S, isolates=("m1",)))
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(os, "pread", failing)
            with pytest.raises(InterruptedByFaultError):
                round_.workload.step(round_.workers[0])
        assert "failed-sqlite-read" in round_.excuses()
        assert violated(lambda: round_.workload.step(round_.workers[0])) == transfers.INTACT


def test_estale_for_a_replaced_name_is_an_error_of_tidefs(tmp_path, monkeypatch):
    def stale(path):
        raise OSError(errno.ESTALE, "stale")

    with local_round("registers", tmp_path, mode="strict") as round_:
        monkeypatch.setattr(Path, "readlink", stale)
        with pytest.raises(ViolationError, match="Stale file handle"):
            round_.run(200)


def test_estale_without_a_concurrent_rename_is_detected(tmp_path, monkeypatch):
    def stale(path):
        raise OSError(errno.ESTALE, "stale")

    with local_round("registers", tmp_path) as round_:
        round_.run(20)
        monkeypatch.setattr(Path, "read_bytes", stale)
        assert violated(round_.check) == shared_register.LATEST_NAME


def test_an_error_of_sqlite_needs_a_fault(tmp_path):
    with local_round("sqlite", tmp_path) as round_:
        (round_.top / "bank.db").unlink()
        with pytest.raises(ViolationError, match="unable to open database file"):
            round_.run(1)
        round_.fault(isolates=("m1", "m2"))
        round_.run(1)


def test_a_probe_proves_only_the_time_since_the_last_change_of_state(tmp_path):
    with local_round("counters", tmp_path, mounts=1) as round_:
        (worker,) = round_.workers
        worker.mount = replace(worker.mount, mode="coda")
        probe, began_s = ConnectedPeriods(worker), now_s()

        def report(state, state_ms):
            status = {"connection": {"state": state, "state_ms": state_ms}}
            os.setxattr(tmp_path, STATS, json.dumps(status).encode())
            probe.probe()

        assert not probe.was_connected(began_s, began_s)
        report("connected", 100_000)
        report("disconnected", 0)
        offline_s = now_s()
        report("connected", 0)
        assert probe.was_connected(began_s - 50, began_s)
        assert not probe.was_connected(began_s - 200, began_s)
        assert not probe.was_connected(began_s, offline_s)


def test_a_full_disk_endangers_writes_until_the_leader_learns_of_the_space():
    exposure = Exposure([Fault("disk-full", "", 0, 10, fills_disk=True)])
    assert exposure.storage_faults(ExposedChange(StressMount("a", "", "strict"), 11))
    assert not exposure.storage_faults(ExposedChange(StressMount("a", "", "strict"), 30))


@pytest.mark.parametrize("failures", [1, 2])
def test_a_late_error_is_accepted_once_in_the_final_check(tmp_path, monkeypatch, failures):
    errors, write = [OSError(errno.EIO, "lost")] * failures, os.pwrite

    def failing(*arguments):
        if errors:
            raise errors.pop()
        return write(*arguments)

    with local_round("counters", tmp_path) as round_:
        round_.fault(isolates=("m1",))
        monkeypatch.setattr(os, "pwrite", failing)
        with pytest.raises(InterruptedByFaultError) if failures > 1 else nullcontext():
            round_.check()


def test_the_final_check_of_sqlite_outwaits_the_lock_of_a_killed_client(tmp_path, monkeypatch):
    monkeypatch.setattr(transfers, "BUSY_TIMEOUT_S", 0)
    connect = sqlite3.connect
    with local_round("sqlite", tmp_path) as round_:
        round_.run(2)
        holder = connect(round_.top / "bank.db", isolation_level=None)
        holder.execute("begin exclusive")

        def expiring(path, timeout, **named):
            if timeout > SESSION_EXPIRY_S:
                holder.close()
            return connect(path, timeout=timeout, **named)

        monkeypatch.setattr(sqlite3, "connect", expiring)
        assert round_.check()[transfers.INTACT]
