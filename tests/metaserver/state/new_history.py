"""Begins a new history of a state."""

from tidefs.fs.messages.locations import ServerAddress
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.state.new_history import ORIGIN_S, Founding, begin_new_history

OWN, OTHER = ServerAddress(1, "a", ["tcp:a:1"]), ServerAddress(2, "b", ["tcp:b:1"])
NOW_S = ORIGIN_S + 10**7


def founded(state, now_s=NOW_S, known_term=0):
    kv = MemoryKeyValue(dict(state.tables.kv.scan(b"")))
    begin_new_history(State(kv), Founding(OWN, [OWN, OTHER], known_term, now_s * 10**9), lambda: 0)
    return State(kv)
