"""One gateway for the tests of a module."""

from collections.abc import Iterator
from contextlib import closing

import pytest
from tidefs.tests.exports.gateway import CLUSTER, Gateway, require_packages


@pytest.fixture(scope="module")
def machine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Gateway]:
    """A gateway with a cluster, whose mount on ``/srv/other`` stands for another machine's."""
    require_packages()
    with closing(Gateway(tmp_path_factory.mktemp("gateway"))) as gateway:
        gateway.run(f"mkdir /srv/other; tidefs mount {CLUSTER} /srv/other")
        yield gateway
