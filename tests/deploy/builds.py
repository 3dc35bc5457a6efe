"""Copies of the product outside the checkout: a source tree, and a wheel built from one."""

import shutil
import subprocess
import sys

from tidefs.tests.tidy.packages import ROOT
from tidefs.tests.tidy.test_source import product


def copy_product(directory, *further):
    """Copy the product as it is in the work tree, and ``further`` files, into ``directory``."""
    for name in [*product(), *further, "setup.cfg", "pyproject.toml", "README.md"]:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, directory / name)
    return directory


def build_wheel(source, directory):
    """Build a wheel in ``directory``, and return its path."""
    pip = [sys.executable, "-m", "pip", "wheel", "-q", "--no-deps", "--no-build-isolation"]
    subprocess.run([*pip, "-w", directory, source], check=True)
    (found,) = directory.glob("*.whl")
    return found
