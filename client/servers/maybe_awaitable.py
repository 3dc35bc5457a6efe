"""The type of a result that may be available immediately. Does no I/O."""

from collections.abc import Awaitable
from typing import TypeAlias, TypeVar

T = TypeVar("T")

MaybeAwaitable: TypeAlias = T | Awaitable[T]
"""A result, or an awaitable of it."""
