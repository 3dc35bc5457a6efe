"""ReadIndex: linearizable reads without a leader lease, batched in rounds (Raft thesis 6.4)."""

from collections.abc import Sequence

import trio

from ..raft.contract import Core, ReadReady


class ReadRound:
    """One round, which several reads await. Once it is ``answered``, ``good`` is whether the state
    is recent enough."""

    def __init__(self) -> None:
        self.answered = trio.Event()
        self.good = False


class ReadIndex:
    """The rounds of one member."""

    def __init__(self) -> None:
        self._next: ReadRound | None = None
        """The round that has not begun. A read may join only this round: the index of a round may
        not cover a change that was answered after the round began."""
        self._token = 0
        self._begun: dict[int, ReadRound] = {}
        self._known: list[tuple[int, ReadRound]] = []
        """Rounds whose index must be applied first."""

    @property
    def is_waiting(self) -> bool:
        """Whether a read waits for entries to be applied."""
        return bool(self._known)

    def join(self) -> ReadRound:
        """Join the round that begins in the next iteration of the loop."""
        if self._next is None:
            self._next = ReadRound()
        return self._next

    def ask(self, core: Core, now_ns: int) -> None:
        """Begin the next round if any read has joined it. Called once per iteration."""
        if self._next is not None:
            self._token += 1
            self._begun[self._token] = self._next
            self._next = None
            core.read(self._token, now_ns)

    def learn(self, reads: Sequence[ReadReady]) -> None:
        """Record the results of rounds from the core."""
        for token, index in reads:
            round_ = self._begun.pop(token, None)
            if round_ is None:
                continue
            if index is None:
                round_.answered.set()
            else:
                self._known.append((index, round_))

    def applied(self, applied_index: int) -> None:
        """Complete the rounds whose index is now applied."""
        if not self._known:
            return
        for index, round_ in self._known:
            if index <= applied_index:
                round_.good = True
                round_.answered.set()
        self._known = [pair for pair in self._known if pair[0] > applied_index]
