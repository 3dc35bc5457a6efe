"""No test runs the benchmarks, so a change can break their imports unnoticed."""

import subprocess
import sys
from pathlib import Path


def test_every_benchmark_can_be_imported():
    here = Path(__file__).parent
    names = [path.stem for path in here.glob("*.py") if not path.name.startswith("test_")]
    assert "growth" in names
    subprocess.run([sys.executable, "-c", f"import {', '.join(names)}"], cwd=here, check=True)
