"""The examples of the Python guide print what their comments say."""

import re
import subprocess
import sys

import pytest
import tidefs
from tidefs.tests.api.urls import address_of
from tidefs.tests.tidy.packages import ROOT

pytestmark = pytest.mark.full

PAGE = (ROOT / "docs/recipes/python.md").read_text()
EXAMPLES = dict(re.findall(r"^## (Use [^\n]*).*?^```python\n(.*?)^```$", PAGE, re.M | re.S))
ON_WORKERS = f"""
import sys
sys.path.insert(0, {str(ROOT / "docs/examples")!r})
from word_count import local_cluster

with local_cluster(["127.0.0.1"] * 2) as cluster:
    exec(sys.argv[1].replace("tcp://10.0.0.1:8786", cluster.scheduler_address))
"""


def test_every_example_is_found():
    assert len(EXAMPLES) == PAGE.count("```py") > 0


@pytest.mark.parametrize("heading", EXAMPLES)
def test_example(heading, live):
    with tidefs.connect(live.directory) as fs:
        fs.makedirs("/results", exist_ok=True)
    example = EXAMPLES[heading].replace("10.0.0.1:7000", address_of(live))
    command = [sys.executable, "-P", "-c", *[ON_WORKERS] * (":8786" in example), example]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout.splitlines() == re.findall(r"print\(.*  # (.*)", example)
