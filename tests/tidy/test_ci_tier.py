"""The CI tier omits no test function of the simulator, ``fs``, the servers or the client."""

import ast
import subprocess
import sys

from tidefs.tests.costs import function_of
from tidefs.tests.tidy.packages import ROOT

AREAS = [f"tests/{name}" for name in ("chunkserver", "client", "fs", "metaserver", "sim")]
FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


def functions_in(node, prefix):
    """The node ids of the test functions of a module or a class."""
    for child in node.body:
        if isinstance(child, ast.ClassDef) and child.name.startswith("Test"):
            yield from functions_in(child, f"{prefix}::{child.name}")
        elif isinstance(child, FUNCTIONS) and child.name.startswith("test"):
            yield f"{prefix}::{child.name}"


def test_each_function_of_the_core_has_a_case():
    defined = {
        function
        for area in AREAS
        for path in (ROOT / area).rglob("test_*.py")
        for function in functions_in(ast.parse(path.read_text()), path.relative_to(ROOT))
    }
    command = [sys.executable, "-m", "pytest", "--tier=ci", "--collect-only", *AREAS]
    listing = subprocess.check_output(command, cwd=ROOT, text=True)
    assert defined
    assert defined - set(map(function_of, listing.splitlines())) == set()
