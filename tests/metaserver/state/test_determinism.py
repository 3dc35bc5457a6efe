"""The same entries give the same state, in any store, reopened at any entry."""

from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.storage.kv_lmdb import LmdbKeyValue
from tidefs.metaserver.upgrade.opening import after_entry, open_state

from .busy_log import busy_log


def test_in_lmdb_and_in_memory(cluster, tmp_path):
    kv = LmdbKeyValue(str(tmp_path))
    state = open_state(kv)
    for entry in busy_log(cluster):
        state.apply(entry)
        state = after_entry(state)
    assert check(state) == []
    assert state.digest() == cluster.state.digest()
    kv.close()


def test_reopened_after_every_entry(cluster):
    kv = MemoryKeyValue()
    for entry in busy_log(cluster):
        open_state(kv).apply(entry)
    assert open_state(kv).digest() == cluster.state.digest()
