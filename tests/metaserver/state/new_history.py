"""Begins a new history of a state."""

from tidefs.fs.messages.locations import ServerAddress
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.state.new_history import ORIGIN_S, Founding, begin_new_history
from tidefs.metaserver.upgrade.opening import open_state, upgrade_unlogged

OWN, OTHER = ServerAddress(1, "a", ["tcp:a:1"]), ServerAddress(2, "b", ["tcp:b:1"])
NOW_S = ORIGIN_S + 10**7


def founded(state, now_s=NOW_S, known_term=0):
    kv = MemoryKeyValue(dict(state.tables.kv.scan(b"")))
    upgraded = upgrade_unlogged(open_state(kv), lambda: 0)
    begin_new_history(upgraded, Founding(OWN, [OWN, OTHER], known_term, now_s * 10**9), lambda: 0)
    return State(kv)
