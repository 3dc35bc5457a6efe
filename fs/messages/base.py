"""Messages: frozen records that are sent as a msgpack array of their fields, in order.

A request has a method number and, as its type parameter, the type of its reply::

    @method(0x0101)
    class Lookup(Request["EntryReply"]): ...

so that the type checker knows that ``await peer.call(Lookup(...))`` returns an ``EntryReply``.

A later release may add fields at the end of any message, each with a default. A receiver ignores
the fields that it does not know, at any depth (``from_wire``). Log entries and stored records are
decoded strictly (``codec.convert``).

Logs below cluster version 4, ``coda`` journals and takeover records store messages with only the
fields of protocol version 1, that of release 0.3. Mark each field that is added to such a message::

    generation: Since2[int] = 0

These formats omit the field (``to_version_1``), so its default must mean the earlier behaviour. The
last fields are sent and logged only when they differ from their defaults (``to_wire``).
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from functools import cache
from itertools import takewhile
from types import UnionType
from typing import (
    Annotated,
    Any,
    ClassVar,
    ForwardRef,
    Generic,
    TypeVar,
    Union,
    cast,
    dataclass_transform,
    get_args,
    get_origin,
)

import msgspec

from ..codec import convert, pack, unpack
from ..errors import TideError


@dataclass_transform(frozen_default=True, field_specifiers=(msgspec.field,))
class _Frozen(msgspec.StructMeta):
    """Tells the type checker that subclasses of a frozen record are frozen."""


class Message(
    msgspec.Struct, metaclass=_Frozen, array_like=True, frozen=True, forbid_unknown_fields=True
):
    """A value that is sent over the wire or stored in the log."""


M = TypeVar("M", bound=Message)
T = TypeVar("T")

_SINCE_2 = "since protocol version 2"
Since2 = Annotated[T, _SINCE_2]
"""The type of a field that protocol version 1 lacks."""


class StrictMessage(Message):
    """A nested message whose unknown fields are rejected, because they may be restrictions."""


class Embedded(Message):
    """A request within another message."""

    method: int
    fields: list[object]


def from_wire(kind: type[M], fields: object) -> M:
    """Convert received fields to ``kind``, ignoring unknown trailing fields. Raises MALFORMED."""
    try:
        return convert(kind, fields)
    except TideError:
        return convert(kind, _trimmed(kind, fields, _field_types, embedded=False))


def in_version_1(message: Message, fields: Sequence[object]) -> list[Any]:
    """Remove the ``Since2`` fields, at any depth, from the fields of a message."""
    return list(_trimmed(type(message), unpack(pack(fields)), _version_1_types, embedded=True))


def for_version_1(value: Any) -> Any:
    """Prepare any record for a format with the fields of version 1: each message in it that
    has ``Since2`` fields becomes a tuple of its other fields."""
    if isinstance(value, list | tuple):
        return [for_version_1(element) for element in value]
    if isinstance(value, dict):
        return {key: for_version_1(element) for key, element in value.items()}
    if not isinstance(value, msgspec.Struct):
        return value
    kind: Any = type(value)
    names = _fields_with_new(kind)
    if not names:
        return value
    changed = {name: for_version_1(getattr(value, name)) for name in names}
    value = msgspec.structs.replace(value, **changed)
    if isinstance(value, Message):
        return msgspec.structs.astuple(value)[: len(_version_1_types(kind))]
    return value


@cache
def _fields_with_new(kind: Any) -> list[str]:
    """The fields of a record that are marked ``Since2``, or contain such fields."""

    def has_new(inner: Any) -> bool:
        if isinstance(inner, msgspec.StructMeta):
            return bool(_fields_with_new(inner))
        return inner == _SINCE_2 or any(map(has_new, get_args(inner)))

    return [field.name for field in msgspec.structs.fields(kind) if has_new(field.type)]


def _trimmed(kind: Any, value: Any, known: Callable[[Any], Sequence[Any]], embedded: bool) -> Any:
    """Cut each message in a plain value of type ``kind`` to the fields whose types are ``known``.
    ``embedded``: also cut one level of embedded requests. A value of the wrong shape is left for
    ``convert`` to reject."""
    if type(value) not in (list, dict):
        return value
    origin = get_origin(kind)
    arguments = get_args(kind)
    if origin in (Annotated, Union, UnionType):  # msgspec allows one array type in a union
        for argument in arguments:
            value = _trimmed(argument, value, known, embedded)
        return value
    if type(value) is dict:
        inner = arguments[1] if origin is dict else object
        return {key: _trimmed(inner, element, known, embedded) for key, element in value.items()}
    if origin is list or ... in arguments:
        types = [arguments[0]] * len(value)
    elif origin is tuple and len(arguments) == len(value):
        types = list(arguments)
    elif isinstance(kind, _Frozen) and not issubclass(kind, StrictMessage):
        types = list(known(kind))
        if embedded and issubclass(kind, Embedded):
            types[1] = METHODS.get(value[0])
            embedded = False
    else:
        return value
    return [
        _trimmed(inner, element, known, embedded)
        for inner, element in zip(types, value, strict=False)
    ]


@cache
def _field_types(kind: type[Message]) -> list[Any]:
    return [field.type for field in msgspec.structs.fields(kind)]


@cache
def _version_1_types(kind: type[Message]) -> list[Any]:
    return list(
        takewhile(lambda field_type: _SINCE_2 not in get_args(field_type), _field_types(kind))
    )


def to_wire(message: Message) -> tuple[object, ...]:
    """Return the fields to send, omitting trailing fields that have their default values."""
    fields = msgspec.structs.astuple(message)
    end = len(fields)
    for default in _defaults(type(message)):
        if fields[end - 1] != default:
            break
        end -= 1
    return fields[:end]


def to_version_1(message: Message) -> tuple[object, ...]:
    """Return what ``to_wire`` returns in a release that lacks the ``Since2`` fields."""
    known = msgspec.structs.astuple(message)[: len(_version_1_types(type(message)))]
    return tuple(in_version_1(message, to_wire(type(message)(*known))))


@cache
def _defaults(kind: type[Message]) -> tuple[object, ...]:
    """Return the defaults of the trailing fields, last field first. Factories are called."""
    found = reversed(kind.__struct_defaults__)
    return tuple(default.factory() if hasattr(default, "factory") else default for default in found)


R = TypeVar("R", bound=Message)
Q = TypeVar("Q", bound="Request[Any]")

METHODS: dict[int, type[Request[Any]]] = {}
"""All request classes by method number."""


class Request(Message, Generic[R]):
    """A message with a reply of type R."""

    METHOD: ClassVar[int]


class Done(Message):
    """An empty reply: the request succeeded."""


class Notice(Request[Done]):
    """A one-way message without reply, error or deadline. It may be lost.

    See ``Peer.notify``. Errors of its handler are logged.
    """


def method(number: int) -> Callable[[type[Q]], type[Q]]:
    """Assign a method number to a request class. It never changes."""

    def register(cls: type[Q]) -> type[Q]:
        assert number not in METHODS, f"method {number:#06x} is taken by {METHODS[number].__name__}"
        cls.METHOD = number
        METHODS[number] = cls
        return cls

    return register


@cache
def reply_type(request: type[Request[Any]]) -> type[Any]:
    """The class of the reply to ``request``, from its type parameter."""
    (found,) = get_args(request.__orig_bases__[0])  # type: ignore[attr-defined]
    if isinstance(found, ForwardRef):
        found = getattr(sys.modules[request.__module__], found.__forward_arg__)
    return cast("type[Any]", found)
