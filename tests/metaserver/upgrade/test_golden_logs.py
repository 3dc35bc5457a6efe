"""The logs of all releases lead to the replies and the stores that these releases have recorded."""

import pytest
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.machine import State
from tidefs.tests.released import golden_logs


def replay(log, start, digests):
    """Apply the entries after the checkpoint at index ``start``; 0: all entries."""
    store = MemoryKeyValue(log.checkpoints.get(start))
    state = State(store)
    for entry, recorded in zip(log.entries[start:], log.replies[start:], strict=True):
        reply = state.apply(entry).reply
        assert golden_logs.is_recorded_reply(reply, recorded), (entry, reply, recorded)
        if entry.index in log.checkpoints:
            assert dict(store.scan(b"")) == log.checkpoints[entry.index], entry.index
        if entry.index in digests:
            assert state.digest() == digests[entry.index], entry.index


@pytest.mark.parametrize("name", golden_logs.NAMES)
def test_a_log_is_replayed_from_its_start(name):
    log = golden_logs.load(name)
    replay(log, 0, log.digests)


@pytest.mark.parametrize("name", golden_logs.NAMES)
def test_a_log_is_replayed_from_each_checkpoint(name):
    log = golden_logs.load(name)
    assert len(log.entries) in log.checkpoints
    for start in log.checkpoints:
        replay(log, start, digests={})
