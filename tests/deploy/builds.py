"""Copies of the product outside the checkout: a source tree, and a wheel built from one."""

import shutil
import subprocess
import sys

from tidefs.tests.tidy.packages import ROOT
from tidefs.tests.tidy.source import product

EXPERIMENTS = [
    str(path.relative_to(ROOT)) for path in ROOT.glob("deploy/fstest/semantics/experiments/*.txt")
]


def copy_product(directory, *further):
    """Copy the product as it is in the work tree, and ``further`` files, into ``directory``."""
    for name in [*product(), *EXPERIMENTS, *further, "setup.cfg", "pyproject.toml", "README.md"]:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, directory / name)
    return directory


def changed_build(directory, change):
    """Return a directory for PYTHONPATH with a copy of the product. ``change``: a file, a text that
    it contains once, and the replacement."""
    name, right, wrong = change
    file = copy_product(directory / "build" / "tidefs") / name
    assert file.read_text().count(right) == 1
    file.write_text(file.read_text().replace(right, wrong))
    return directory / "build"


def build_wheel(source, directory):
    """Build a wheel in ``directory``, and return its path."""
    pip = [sys.executable, "-m", "pip", "wheel", "-q", "--no-deps", "--no-build-isolation"]
    subprocess.run([*pip, "-w", directory, source], check=True)
    (found,) = directory.glob("*.whl")
    return found
