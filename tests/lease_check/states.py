"""Numbers the states of processes, so that the code runs once for each state and event."""

import io
import pickle
from enum import Enum
from functools import cache

import xxhash


class _Pickler(pickle.Pickler):
    def reducer_override(self, value):
        # ``LockTable.files`` is a view of keys, which the model does not use.
        return (tuple, ()) if type(value) is type({}.keys()) else NotImplemented


def _text(value):
    """A text that is equal for equal states. It omits the order of dictionaries and sets, and the
    count of granted leases, which only selects the leases to evict from a full table."""
    kind = type(value)
    if kind in (int, bool, str, bytes) or value is None or isinstance(value, Enum):
        return str(value)
    if kind in (list, tuple) or isinstance(value, tuple):
        return f"[{','.join(map(_text, value))}]"
    if kind is dict:
        return f"[{','.join(sorted(f'{_text(key)}:{_text(one)}' for key, one in value.items()))}]"
    if kind in (set, frozenset, type({}.keys())):
        return f"[{','.join(sorted(map(_text, value)))}]"
    if callable(value):
        return ""
    names = getattr(value, "__struct_fields__", None) or getattr(value, "__slots__", None)
    return _text([getattr(value, name) for name in names or vars(value) if name not in _OMITTED])


_OMITTED = {"_granted", "_leases", "_grace_period"}
"""The last two are second references to parts of the leader."""


class States:
    """``views`` and ``events`` have those of the process in each state."""

    def __init__(self):
        self.views, self.events = [], []
        self.after = cache(self._after)
        self._numbers = {}
        self._pickles = []

    def number(self, process):
        key = xxhash.xxh128_digest(_text(process).encode())
        number = self._numbers.setdefault(key, len(self._numbers))
        if number == len(self._pickles):
            stream = io.BytesIO()
            _Pickler(stream).dump(process)
            self._pickles.append(stream.getvalue())
            self.views.append(process.view())
            self.events.append(list(process.events()))
        return number

    def _after(self, number, event):
        """The state after an event, and the messages that the event has sent."""
        process = pickle.loads(self._pickles[number])
        getattr(process, event[0])(*event[1:])
        sent = tuple(process.out)
        process.out.clear()
        after = self.number(process)
        vars(process).clear()  # ends its reference cycles
        return after, sent
