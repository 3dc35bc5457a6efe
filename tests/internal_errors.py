"""A plugin of pytest: an internal error of a real mount or server fails the test.

A test that provokes one says so: ``@pytest.mark.internal_error("ZeroDivisionError")``. Every
internal error must then contain that text, and there must be one.
"""

import logging
import os
import re
import tempfile

import pytest
from tidefs.deploy.fstest.testbed.process import tracebacks_in
from tidefs.fs.internal_errors import COPY_VARIABLE
from tidefs.fs.log import OneLine
from tidefs.tests import tiers

_found = []


def scan_logs(cluster):
    """Examine the logs in a cluster directory. They include the errors of helper processes and of
    earlier releases, which ignore COPY_VARIABLE."""
    for log in [*cluster.glob("*/log"), *cluster.glob("mounts/*.log")]:
        if log.is_file():
            _found.extend(f"{log}: {one}" for one in tracebacks_in(log.read_bytes()))


class _InProcess(logging.Handler):
    def emit(self, record):
        if record.exc_info:
            _found.append(OneLine("the process of the test").format(record))


class InternalErrorCheck:
    """Collects internal errors from the set-up of each test to the end of its last fixture."""

    def __init__(self, config):
        config.addinivalue_line("markers", "internal_error(text): provokes an internal error")
        self._handler = _InProcess()
        self._copies = tempfile.NamedTemporaryFile(prefix="internal-errors-", buffering=0)  # noqa: SIM115
        config.add_cleanup(self._copies.close)
        os.fchmod(self._copies.fileno(), 0o622)  # some clients run as other users
        os.environ[COPY_VARIABLE] = self._copies.name

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item):
        self._has_run = False
        if item.get_closest_marker("mount") or tiers.SERVER_PROCESSES in item.fixturenames:
            logging.getLogger("tidefs").addHandler(self._handler)

    def pytest_runtest_logreport(self, report):
        self._has_run = report.when == "call" and report.passed

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_teardown(self, item):
        try:
            return (yield)
        finally:
            logging.getLogger("tidefs").removeHandler(self._handler)
            self._judge(item.get_closest_marker("internal_error"))

    def _judge(self, marker):
        copies = re.split(r"\n(?! )", self._copies.read().decode(errors="replace"))
        errors = [*filter(None, copies), *_found]
        _found.clear()
        if marker and self._has_run and not errors:
            pytest.fail("the expected internal error did not occur", pytrace=False)
        if unexpected := [one for one in errors if not (marker and marker.args[0] in one)]:
            pytest.fail("\n\n".join(["internal errors:", *unexpected[:5]]), pytrace=False)
