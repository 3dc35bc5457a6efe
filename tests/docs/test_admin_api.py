"""The examples of docs/reference/admin-api.md run, and the page describes every operation."""

import inspect
import re
import subprocess
import sys

import pytest
from tidefs import admin
from tidefs.tests.tidy.packages import ROOT

PAGE = (ROOT / "docs/reference/admin-api.md").read_text()
OPERATIONS = [name for name in vars(admin.AsyncAdmin) if not name.startswith("_")]


@pytest.mark.smoke
def test_the_examples_print_what_their_comments_show(make_cluster):
    cluster = make_cluster()
    cluster.healthy()
    code = "".join(re.findall(r"^```python\n(.*?)^```$", PAGE, re.M | re.S))
    program = f"source = {str(cluster.directory)!r}\n{code}"
    done = subprocess.run(
        [sys.executable, "-W", "error", "-c", program], capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.splitlines() == re.findall(r"^# (.*)$", code, re.M)


@pytest.mark.parametrize("name", OPERATIONS)
def test_an_operation_has_three_forms_and_its_parameters_are_documented(name):
    forms = getattr(admin, name), getattr(admin.Admin, name), getattr(admin.AsyncAdmin, name)
    function, blocking, asynchronous = ([*inspect.signature(one).parameters] for one in forms)
    assert (function[0], function[1:], blocking) == ("source", blocking[1:], asynchronous)
    assert name in admin.__all__
    assert all(one.__doc__ for one in forms)
    documented = re.search(rf"`{name}\((.*?)\)`", PAGE)[1]
    assert re.findall(r"\w+", documented) == blocking[1:]
