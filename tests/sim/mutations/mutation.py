"""The building blocks of mutations (deliberate defects): faulty ports and replaced methods."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from functools import partial
from types import ModuleType
from typing import Any, NamedTuple
from unittest import mock

from tidefs.client.servers.known_rivals import KnownRivals

from ..harness import cluster
from ..harness.cluster import Lies
from ..harness.options import KIB, Timeout

Patched = Callable[[], AbstractContextManager[object]]

ONE_MEMBER = {
    "members": 1,
    "timeout": Timeout(400, 1600),
    "checkpoint_entries": 1_000,
    "log_segment_bytes": 64 * KIB,
}
"""The options of the cheapest metaserver, for defects outside Raft and its storage."""


class Mutation(NamedTuple):
    """A deliberate defect in the disks and clients, or in the product's code.

    ``options``: restricts the runs to those that can reveal the defect. ``set_up``: a patch that
    these runs need, and that is no defect. The control run has both.
    """

    lies: Lies = Lies()
    patched: Patched = nullcontext
    options: Mapping[str, Any] = {}
    set_up: Patched = nullcontext


def patching(kind: type | ModuleType, name: str, broken: Callable[[Any], Any]) -> Patched:
    """A context in which ``kind.name`` is replaced by ``broken(original)``."""

    @contextmanager
    def patched() -> Iterator[None]:
        before = getattr(kind, name)
        setattr(kind, name, broken(before))
        try:
            yield
        finally:
            setattr(kind, name, before)

    return patched


def all_of(*patches: Patched) -> Patched:
    """Combine several patches."""

    @contextmanager
    def patched() -> Iterator[None]:
        with ExitStack() as stack:
            for patch in patches:
                stack.enter_context(patch())
            yield

    return patched


def constants(module: ModuleType, **values: object) -> Patched:
    """For ``set_up``: other values for constants, such as the shares of a workload's calls."""
    return lambda: mock.patch.multiple(module, **values)


def latency(most_s: float) -> Patched:
    """For ``set_up``: a slow network, in which races last longer."""
    return patching(cluster, "Weather", lambda weather: partial(weather, latency_max_s=most_s))


def nothing(_before: Any) -> Any:
    """For ``patching``: a method that does nothing."""
    return lambda *_, **__: None


def nothing_soon(_before: Any) -> Any:
    """For ``patching``: an async method that does nothing."""

    async def do_nothing(*_: object, **__: object) -> None:
        """Do nothing."""

    return do_nothing


def _stays_alone(rivals: KnownRivals, _rivalry: object) -> None:
    rivals.exist = False


WITHOUT_RIVALS = patching(KnownRivals, "learn", lambda _: _stays_alone)
"""A ``set_up`` in which every mount buffers the calls that can take a lock file."""
