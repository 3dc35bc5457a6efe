"""Defects in the references that keep a shared chunk alive."""

from typing import Any

from tidefs.metaserver.state.tables.aliases import Aliases, reference_key

from .locks import TWO
from .mutation import Mutation, patching

CLONING = {**TWO, "mode": "nfs", "clients": 1, "applications": 1, "clones": True, "steps": 60}


def _drops_references(add: Any) -> Any:
    """An alias gets no reference, so its base is deleted with the source."""

    def add_unreferenced(self: Aliases, aliases: Any, floor: int) -> range:
        handles: range = add(self, aliases, floor)
        for handle, (alias, _) in zip(handles, aliases, strict=True):
            self._kv.delete(reference_key(handle, alias))
        return handles

    return add_unreferenced


def _keeps_references(remove: Any) -> Any:
    """A reference survives its alias, so its base is never deleted."""

    def remove_only_alias(self: Aliases, handle: int) -> int:
        alias = self.get(handle)
        base: int = remove(self, handle)
        if alias is not None:
            self._kv.put(reference_key(handle, alias), b"")
        return base

    return remove_only_alias


BROKEN_SHARING = {
    "drops-references": Mutation(
        patched=patching(Aliases, "add", _drops_references), options=CLONING
    ),
    "keeps-references": Mutation(
        patched=patching(Aliases, "remove", _keeps_references), options=CLONING
    ),
}
