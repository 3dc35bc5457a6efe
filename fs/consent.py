"""The consent that an operation needs before it destroys data or lowers redundancy.

The operation describes what would go, and calls ``require_consent`` before its first change. The
caller shows these lines to the user, and repeats the operation with ``yes``. So no session or lock
is held while the user decides.
"""

from collections.abc import Sequence


class ConfirmationRequiredError(ValueError):
    """An operation would destroy data or lower redundancy, and has changed nothing. ``yes=True``
    lets it proceed. ``consequences`` has one sentence for each loss."""

    def __init__(self, consequences: Sequence[str]) -> None:
        self.consequences = tuple(consequences)
        super().__init__(self.consequences)

    def __str__(self) -> str:
        return " ".join([*self.consequences, "Nothing was changed: pass yes=True to agree."])


def require_consent(consequences: Sequence[str], *, yes: bool) -> None:
    """Raise ConfirmationRequiredError if there are consequences, unless the caller has agreed."""
    if consequences and yes is not True:
        raise ConfirmationRequiredError(consequences)
