"""The type of an option whose value is a consistency mode."""

from typing import Any

import click

from ....client.modes import MODE_NAMES, canonical_name


class ModeChoice(click.Choice):  # type: ignore[type-arg]  # generic only from click 8.2 on
    """Accepts each name of a mode, and the values ``others``. Yields the canonical name."""

    def __init__(self, *others: str) -> None:
        super().__init__([*MODE_NAMES, *others])

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        return canonical_name(super().convert(value, param, ctx))
