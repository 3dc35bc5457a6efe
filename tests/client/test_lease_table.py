"""A reply that is processed late grants no lease."""

import pytest
from tidefs.client.leases import Generations
from tidefs.fs.messages import leases, meta, prefetch

WITH_LEASE = {
    kind
    for module in (leases, meta, prefetch)
    for kind in vars(module).values()
    if "leased" in getattr(kind, "__struct_fields__", ())
}


def test_the_batch_replies_are_covered():
    assert {leases.Nodes, leases.Contents, prefetch.Listings, meta.Entry} <= WITH_LEASE


@pytest.mark.parametrize("kind", sorted(WITH_LEASE, key=str), ids=lambda kind: kind.__name__)
def test_a_late_reply_loses_its_lease(kind):
    reply = kind(**dict.fromkeys(kind.__struct_fields__) | {"leased": 7})
    generations = Generations()
    generations.end(6)
    assert generations.checked(reply, 0) is reply
    generations.end(7)
    assert generations.checked(reply, 0).leased is False
