"""Describes what is wrong with the journals of a running mount, for `tidefs status`."""

from collections.abc import Iterable, Iterator

from ..client import Client
from ..journal.client_journals import ClientJournals


def journal_troubles(clients: Iterable[Client]) -> str:
    """Each cause with its remedy; empty if there is none."""
    found = (client.journals for client in clients if client.journals is not None)
    return "; ".join(dict.fromkeys(text for journals in found for text in _troubles(journals)))


def _troubles(journals: ClientJournals) -> Iterator[str]:
    if trouble := journals.own.trouble:
        yield (
            f"each change waits for the servers, because the journal cannot be written ({trouble}):"
            " repair that directory or free space, or mount with another -o cache_dir="
        )
    if journals.listing_failure:
        yield (
            f"the journals of earlier mounts cannot be listed ({journals.listing_failure}): repair"
            " that directory, and mount again"
        )
    if journals.inherited is not None and journals.inherited.journals:
        yield "calls wait until the journal of the previous process is sent"
    for sending in journals.recoveries:
        if sending.pending:
            obstacle = f" ({sending.obstacle})" if sending.obstacle else ""
            yield f"the journal of an earlier mount is still being sent{obstacle}"
        for failure in sending.failures.values():
            yield (
                f"the journal of an earlier mount cannot be sent ({failure}): remove the cause and"
                " mount again, or see `tidefs salvage`"
            )
