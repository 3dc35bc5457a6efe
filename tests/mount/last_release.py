"""The source of the last release, as a fixture."""

import pytest
from tidefs.tests.released.source import LAST_RELEASE, unpack


@pytest.fixture(scope="module")
def last_release():
    """A directory in which Python finds the last release."""
    return unpack(LAST_RELEASE)
