"""Opens a stored state of any cluster version, and names the entries that upgrade it."""

from collections.abc import Callable

from ...fs.codec import unpack_stored
from ..state import keys
from ..state.entries import Migrate, Upgrade
from ..state.kv import KeyValue
from ..state.machine import State
from ..state.new_history import apply_unlogged
from ..state.records import CLUSTER_VERSION, Totals
from .catalog import ReplayTables
from .migration import check_version

_VERSION_AT = Totals.__struct_fields__.index("version")


def open_state(kv: KeyValue) -> State:
    """The state in a store, under the rules of its version. WRONG_PROTOCOL: a later release has
    upgraded it."""
    packed = kv.get(keys.TOTALS)
    fields = [] if packed is None else unpack_stored(packed)
    check_version(fields[_VERSION_AT] if len(fields) > _VERSION_AT else 0)
    return State(kv) if _is_upgraded(Totals(*fields)) else State(kv, ReplayTables)


def is_upgrading(state: State) -> bool:
    """Whether a state follows old rules. It can apply entries, but must not answer clients."""
    return isinstance(state.tables, ReplayTables)


def after_entry(state: State) -> State:
    """The state that applies the next entry: a new one, if the last entry has ended the upgrade."""
    return State(state.tables.kv) if is_upgrading(state) and _is_upgraded(state.totals) else state


def next_step(state: State, lease_ms: int = 0) -> Upgrade | Migrate:
    """The entry that advances the upgrade of a state."""
    return (
        Migrate() if state.totals.version == CLUSTER_VERSION else Upgrade(CLUSTER_VERSION, lease_ms)
    )


def records_left(state: State) -> int:
    """An estimate of the records that the upgrade has yet to convert: one name for each inode.
    It is 0 only if there are none, however many hard links there are."""
    totals = state.totals
    if totals.migrated_index or not totals.inodes:
        return 0
    return max(1, 2 * totals.inodes - totals.migrated)


def upgrade_unlogged(state: State, progress: Callable[[], None]) -> State:
    """Upgrade a state that no log continues. ``progress`` is called after each step."""
    while is_upgrading(state):
        apply_unlogged(state, next_step(state))
        state = after_entry(state)
        progress()
    return state


def _is_upgraded(totals: Totals) -> bool:
    return totals.version == CLUSTER_VERSION and not totals.migration
