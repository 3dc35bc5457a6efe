"""The CI tier omits no test function of the simulator, ``fs``, the servers or the client. It also
guards the list of the quick tier, which CI does not run."""

import ast
import subprocess
import sys

from tidefs.tests.tidy.packages import ROOT
from tidefs.tests.tiers import function_of

AREAS = [f"tests/{name}" for name in ("chunkserver", "client", "fs", "metaserver", "sim")]
FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


def functions_in(node, prefix):
    """The node ids of the test functions of a module or a class."""
    for child in node.body:
        if isinstance(child, ast.ClassDef) and child.name.startswith("Test"):
            yield from functions_in(child, f"{prefix}::{child.name}")
        elif isinstance(child, FUNCTIONS) and child.name.startswith("test"):
            yield f"{prefix}::{child.name}"


def collected(tier, paths):
    command = [sys.executable, "-m", "pytest", f"--tier={tier}", "--collect-only", *paths]
    return subprocess.check_output(command, cwd=ROOT, text=True).splitlines()


def test_each_path_of_the_quick_tier_has_a_case():
    lines = (ROOT / "tests/quick.txt").read_text().splitlines()
    paths = [f"tests/{line}" for line in lines if line and not line.startswith("#")]
    cases = collected("quick", paths)
    assert paths
    assert [path for path in paths if not any(case.startswith(path) for case in cases)] == []


def test_each_function_of_the_core_has_a_case():
    defined = {
        function
        for area in AREAS
        for path in (ROOT / area).rglob("test_*.py")
        for function in functions_in(ast.parse(path.read_text()), path.relative_to(ROOT))
    }
    assert defined
    assert defined - set(map(function_of, collected("ci", AREAS))) == set()
