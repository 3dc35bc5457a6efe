"""A leader without a network, for ``record_logs.py``. It runs under any release.

It checks, stamps and applies requests with the code of that release. Standard input has the store,
the term and the time, and then the calls; each is answered on standard output.
"""

import sys
from contextlib import suppress
from types import SimpleNamespace

import msgpack
import msgspec
from tidefs.fs.codec import convert, decode, pack, unpack
from tidefs.fs.errors import TideError
from tidefs.fs.messages.base import METHODS

try:
    from tidefs.metaserver.replication.proposals import Origin, Proposal, Proposals
    from tidefs.metaserver.state import entries
    from tidefs.metaserver.state.kv_memory import MemoryKeyValue
    from tidefs.metaserver.state.machine import State

    IS_FIRST_RELEASE = False
except ImportError:
    from tidefs.metaserver import entries
    from tidefs.metaserver.kv_memory import MemoryKeyValue
    from tidefs.metaserver.proposing import Origin, Proposal, Proposals
    from tidefs.metaserver.state import State

    IS_FIRST_RELEASE = True

validation = None
with suppress(ImportError):  # it exists from release 0.3 on
    from tidefs.metaserver.service import validation

Entry = getattr(entries, "LogEntry", None) or entries.Entry


def state_of(items):
    store = MemoryKeyValue()  # that of release 0.1 takes no items
    store._items.update(items)
    return State(store)


class Leader:
    """One term of one release."""

    def __init__(self, items, term, now_ns):
        self.state, self.term, self.now_ns = state_of(items), term, now_ns
        # The wall clock runs slightly faster, so that the two times of an entry differ.
        clock = SimpleNamespace(
            monotonic_ns=lambda: self.now_ns - self.now_ns // 1_000, wall_ns=lambda: self.now_ns
        )
        self.proposals = Proposals(clock)

    def store(self):
        return dict(self.state.tables.kv.scan(b""))

    def submit(self, now_ns, changes, is_checked):
        """Check all changes before the first is applied, as if they arrived together. Return the
        entry, the reply and the digest of each; None for one that is not logged."""
        self.now_ns = now_ns
        admitted = [self._admit(*change, is_checked) for change in changes]
        return [proposal and self._apply(proposal, is_checked) for proposal in admitted]

    def _admit(self, method, fields, payload, origin, is_checked):
        session = origin[0]
        try:
            kind = METHODS[method]
            request = convert(kind, fields[: len(kind.__struct_fields__)])
            if is_checked and IS_FIRST_RELEASE:
                self.state.precheck(method, unpack(pack(request)), payload, session)
            elif is_checked:
                self.state.precheck(request, payload, session)
            if is_checked and validation and session:
                validation.validate(request)
                validation.check_files(self.state, request)
                request = validation.for_log(self.state, request)
        except Exception:  # a refusal, an unknown request, or a bug of the release
            return None
        return Proposal(request, payload, Origin(*origin), None)

    def _apply(self, proposal, is_checked):
        totals, before = self.state.tables.totals, dict.copy(self.state.tables.kv._items)
        self.proposals.waiting = [proposal]
        known = totals.time_ns if IS_FIRST_RELEASE else totals
        (packed,) = self.proposals.next_batch(totals.applied_index + 1, self.term, known)
        if not is_checked:  # with the fields that the cluster version lacks
            fields = unpack(pack(proposal.request))
            packed = msgspec.structs.replace(decode(Entry, packed), fields=fields).packed()
        try:
            reply = self.state.apply(decode(Entry, packed)).reply
        except Exception:  # the release would have stopped at this entry for ever
            self.state = state_of(before)
            return None
        reply = int(reply.code) if isinstance(reply, TideError) else reply
        return packed, reply, self.state.digest()


def main():
    calls = msgpack.Unpacker(sys.stdin.buffer.raw, strict_map_key=False)
    leader = Leader(*next(calls))
    for name, *arguments in calls:
        sys.stdout.buffer.write(pack(getattr(leader, name)(*arguments)))
        sys.stdout.buffer.flush()


if __name__ == "__main__":
    main()
