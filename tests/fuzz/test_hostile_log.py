"""Replay of a log with hostile entries, such as a leader without validation would write."""

import subprocess
import sys

import pytest
from tidefs.fs.codec import pack, unpack
from tidefs.fs.errors import TideError
from tidefs.fs.messages import meta, modlog, snapshots
from tidefs.fs.messages.base import to_version_1, to_wire
from tidefs.metaserver.state.entries import LogEntry, Noop
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.state.operations.registry import OPERATIONS
from tidefs.metaserver.state.versions import NEWEST
from tidefs.tests.depth import deep
from tidefs.tests.fuzz.cluster import LimitedKeys, running
from tidefs.tests.fuzz.hostile import EXTREMES, kinds
from tidefs.tests.fuzz.scene import Scene, check_state, check_twin
from tidefs.tests.released import source
from tidefs.tests.sim.harness import determinism

ENTRIES = 1_000

REPLAY_BY_RELEASE = """
import sys
from tidefs.fs.codec import decode, pack, unpack
from tidefs.metaserver.state import entries
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.state.operations.registry import OPERATIONS
assert sys.argv[1] in sys.modules["tidefs"].__file__

Entry = getattr(entries, "LogEntry", None) or entries.Entry  # its name up to release 0.5
items, skipped = MemoryKeyValue(), []
state = State(items)
for packed, noop in unpack(sys.stdin.buffer.read()):
    entry, before = decode(Entry, packed), dict.copy(items._items)
    try:
        OPERATIONS[entry.method]
        state.apply(entry)
    except Exception:
        skipped.append(entry.index)
        state = State(items := MemoryKeyValue(before))
        state.apply(decode(Entry, noop))
sys.stdout.buffer.write(pack((skipped, state.digest())))
"""
"""Entries that the release does not know, or for which it raises an exception, are skipped."""


class Log:
    """The log of a prepared cluster, continued without a leader."""

    def __init__(self, access, version, seed):
        async def prepare():
            async with running(seed, version) as cluster:
                return await Scene(cluster, access, f"log {version} {seed}").build()

        self.scene = determinism.run(prepare, seed)
        self.entries = self.scene.cluster.log
        self.state = replayed(self.entries)

    def append(self, request, payload=b""):
        last, session = self.entries[-1], self.scene.client.session
        as_logged = to_wire if self.state.totals.rules.protocol_2_fields else to_version_1
        index, fields = last.index + 1, unpack(pack(as_logged(request)))
        times = {"time_ns": last.time_ns + 10**6, "wall_ns": self.state.totals.wall_ns + 10**6}
        origin = {"session": session, "slot": 9, "sequence": index}
        entry = LogEntry(
            index=index,
            term=last.term,
            method=request.METHOD,
            fields=fields,
            payload=payload,
            **times,
            **origin,
        )
        self.entries.append(entry)
        reply = self.state.apply(entry).reply
        if not isinstance(reply, TideError):
            self.scene.hostile.learn(request, reply)
        return reply

    def append_hostile(self):
        changes = [kind for kind in kinds() if kind.METHOD in OPERATIONS]
        changes += [modlog.Reintegrate] * 10
        for kind in self.scene.numbers.choices(changes, k=ENTRIES):
            self.append(*self.scene.hostile.request(kind))


def replayed(entries):
    state = State(LimitedKeys())
    for entry in entries:
        state.apply(entry)
    return state


def noop(entry):
    return LogEntry(entry.index, entry.term, entry.time_ns, 0, 0, 0, Noop.METHOD, [], b"")


@pytest.mark.parametrize("version", [2, NEWEST])
def test_an_unlink_at_any_time_is_replayed(version, tmp_path):
    log = Log("volume", version, 0)
    begun, home = log.append(modlog.BeginLog(0)), log.scene.home
    for batch, time_ns in enumerate(EXTREMES, 1):
        log.append(meta.MakeSymlink(home, b"name", b"target", 0, 0))
        unlink = modlog.BatchedChange(meta.Unlink.METHOD, [home, b"name"], time_ns)
        assert log.append(modlog.Reintegrate(begun.log, batch, [unlink])).refused == []
    check_state(log.state)
    check_twin(log.state, log.entries, tmp_path / "twin")


@pytest.mark.parametrize("version", [2, NEWEST])
def test_negative_numbers_are_replayed(version):
    log = Log("unlimited", version, 0)
    begun = log.append(modlog.BeginLog(-1))
    log.append(snapshots.SetSchedule(-1, 0, 0))
    log.append(snapshots.SetTrash(-1, 0))
    unlink = modlog.BatchedChange(meta.Unlink.METHOD, [-1, b"name"], 1, inode=1)
    assert log.append(modlog.Reintegrate(begun.log, 1, [unlink], overwritten=[-1])).refused
    overwritten = log.state.overwritten_in(log.scene.client.session)
    assert [log.state.handles_of(inode) for inode in overwritten] == [[]]
    check_state(log.state)


@pytest.mark.full
@pytest.mark.parametrize("seed", range(deep(1)))
@pytest.mark.parametrize("access", ["unlimited", "user"])
def test_the_newest_version_stays_consistent(access, seed, tmp_path):
    log = Log(access, NEWEST, seed)
    log.append_hostile()
    check_state(log.state)
    check_twin(log.state, log.entries, tmp_path / "twin")


@pytest.mark.full
@pytest.mark.parametrize("seed", range(deep(1)))
@pytest.mark.parametrize("access", ["unlimited", "user"])
@pytest.mark.parametrize(
    ("version", "number"), [(version, f"0.{version}") for version in range(2, 7)]
)
def test_an_earlier_version_is_applied_as_by_its_release(version, number, access, seed, tmp_path):
    log = Log(access, version, seed)
    log.append_hostile()
    check_twin(log.state, log.entries, tmp_path / "twin")
    release = source.unpack(number)
    done = subprocess.run(
        [sys.executable, "-c", REPLAY_BY_RELEASE, release],
        input=pack([(entry.packed(), noop(entry).packed()) for entry in log.entries]),
        cwd=release,
        stdout=subprocess.PIPE,
        check=True,
    )
    skipped, digest = unpack(done.stdout)
    assert len(skipped) < ENTRIES // 3
    same = [noop(entry) if entry.index in skipped else entry for entry in log.entries]
    assert replayed(same).digest() == digest
