"""A cluster, dashboards and a browser for each module."""

from contextlib import ExitStack

import pytest
from tidefs.tests.api.conftest import connect, fs, live, root  # noqa: F401 - fixtures
from tidefs.tests.deploy.dashboard.browsing import chromium, tab
from tidefs.tests.deploy.dashboard.running import Dashboard


@pytest.fixture(scope="module")
def dashboard(live):  # noqa: F811
    """A dashboard that allows changes."""
    with Dashboard(live.directory, "--allow-changes") as running:
        yield running


@pytest.fixture(scope="module")
def read_only(live):  # noqa: F811
    with Dashboard(live.directory) as running:
        yield running


@pytest.fixture(scope="module")
def browser(_clean_machine):
    with chromium() as launched:
        yield launched


@pytest.fixture
def visit(browser):
    """Open a page: ``visit(dashboard, "files?path=/a", color_scheme="dark", **PHONE)``."""
    with ExitStack() as stack:

        def open_page(running, route="overview", **options):
            return stack.enter_context(tab(browser, f"{running.url}#/{route}", **options))

        yield open_page
