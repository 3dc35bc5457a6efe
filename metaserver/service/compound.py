"""Executes a Compound: steps in order, each on the inode from the previous reply.

As in NFSv4 (RFC 8881 section 2.3), lookup, open and layout take one round trip. The first failure
ends the compound. The earlier steps stay in effect, and their replies are returned.
"""

from collections.abc import Awaitable, Callable, Collection
from typing import Any

import msgspec

from ...fs.attributes import Attributes
from ...fs.codec import Buffer, convert
from ...fs.errors import Code, TideError
from ...fs.limits import COMPOUND_STEPS_MAX
from ...fs.messages.base import METHODS, Message, Request
from ...fs.messages.meta import CURRENT, Change, Compound, CompoundReply, Outcome, Step
from ..state.read_requests import Answer

_INODE_FIELDS = frozenset({"inode", "parent", "new_parent"})
_ENDS_CALL = frozenset(
    {
        Code.BUSY,
        Code.NOT_LEADER,
        Code.SESSION_EXPIRED,
        Code.STALE_SEQUENCE,
        Code.MALFORMED,
        Code.INTERNAL,
    }
)
"""The errors that fail the whole call rather than one step."""

Perform = Callable[[Request[Any]], Answer | Awaitable[Answer]]


def parse(compound: Compound) -> list[Step]:
    """Return the steps. Raises INVALID if they do not form a valid compound."""
    steps = compound.steps
    if not 0 < len(steps) <= COMPOUND_STEPS_MAX:
        raise TideError(
            Code.INVALID,
            f"a compound of {len(steps)} steps; it must have 1 to {COMPOUND_STEPS_MAX}",
        )
    kinds = [METHODS.get(step.method) for step in steps]
    if any(kind is not None and issubclass(kind, Compound) for kind in kinds):
        raise TideError(Code.INVALID, "a compound in a compound")
    if sum(kind is not None and issubclass(kind, Change) for kind in kinds) > 1:
        raise TideError(Code.INVALID, "a compound with more than one change")
    return steps


class Execution:
    """The execution of one compound."""

    def __init__(self, steps: list[Step], perform: Perform, retried: Collection[Code] = ()) -> None:
        """``retried``: further errors that fail the whole call, so that the client repeats it."""
        self._retried = retried
        self._steps = steps
        self._perform = perform
        self._outcomes: list[Outcome] = []
        self._current = CURRENT
        self._payload: Buffer = b""

    def start(self) -> Answer | Awaitable[Answer]:
        """Execute the steps. The reply is returned synchronously unless a step must wait."""
        for at, step in enumerate(self._steps):
            try:
                found = self._perform(self._request(step))
            except TideError as error:
                return self._end(error)
            if not isinstance(found, Answer):
                return self._continue(found, at + 1)
            self._note(found)
        return self._end(None)

    async def _continue(self, waiting: Awaitable[Answer], at: int) -> Answer:
        try:
            self._note(await waiting)
            for step in self._steps[at:]:
                found = self._perform(self._request(step))
                self._note(found if isinstance(found, Answer) else await found)
        except TideError as error:
            return self._end(error)
        return self._end(None)

    def _request(self, step: Step) -> Request[Any]:
        kind = METHODS.get(step.method)
        if kind is None:
            raise TideError(Code.UNKNOWN_METHOD, f"step {step.method:#06x}")
        fields = list(step.fields)
        for at, name in enumerate(kind.__struct_fields__[: len(fields)]):
            if name in _INODE_FIELDS and fields[at] == CURRENT:
                fields[at] = self._current
        return convert(kind, fields)

    def _note(self, answer: Answer) -> None:
        message = answer.message
        self._outcomes.append(Outcome(list(msgspec.structs.astuple(message))))
        self._payload = answer.payload or self._payload
        self._current = _inode_of(message) or self._current

    def _end(self, error: TideError | None) -> Answer:
        if error is None:
            return Answer(CompoundReply(self._outcomes, 0, ""), self._payload)
        if error.code in _ENDS_CALL or error.code in self._retried:
            raise error
        return Answer(CompoundReply(self._outcomes, int(error.code), error.detail), self._payload)


def _inode_of(message: Message) -> int:
    attributes = getattr(message, "attributes", None)
    return attributes.inode if isinstance(attributes, Attributes) else 0
