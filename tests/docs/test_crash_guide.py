"""The commands of the guide to the crash test print what the guide shows."""

import re
import shlex
import subprocess

import pytest
from tidefs.tests.deploy.stress.crash_programs import provide_redis_server
from tidefs.tests.deploy.stress.runs import TIDEFS
from tidefs.tests.docs.pages import text_of

pytestmark = pytest.mark.mount

BLOCK = re.compile(r"^```(\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
STEP = re.compile(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", re.MULTILINE)


def follow(heading, directory, monkeypatch):
    """Run the commands of a section, and return the exit code and the output of each test."""
    monkeypatch.setenv("TMPDIR", str(directory))
    section = text_of("docs/guide/crash-test.md").split(f"## {heading}\n")[1].split("\n## ")[0]
    results = []
    for language, text in BLOCK.findall(section):
        steps = [(text, "")] if language == "sh" else STEP.findall(text.replace("\\\n", ""))
        for command, shown in steps:
            if not command.startswith("tidefs"):
                subprocess.run(["sh", "-c", command], cwd=directory, check=True)
                continue
            line = [*TIDEFS, *shlex.split(command)[1:]]
            done = subprocess.run(
                line, cwd=directory, stdout=subprocess.PIPE, text=True, check=False
            )
            output = re.sub(r"/\S*/(tidefs-crash-state-)\w+", r"/tmp/\1k3x9", done.stdout)
            pattern = ".*".join(map(re.escape, shown.split("...\n")))
            assert re.fullmatch(pattern, output, re.DOTALL), output
            results.append((done.returncode, output))
    return results


@pytest.mark.ci
def test_the_script_fails_and_its_correction_passes(tmp_path, monkeypatch):
    (failed, failure), (passed, success) = follow("Test a script", tmp_path, monkeypatch)
    assert (failed, passed) == (1, 0)
    assert ("Not covered:" in success, "Warning" in success) == (True, False)
    assert max(map(len, (failure + success).splitlines())) <= 80


@pytest.mark.full
@pytest.mark.timeout(600)
def test_the_recipe_for_a_server_finds_the_tail_of_zeros(tmp_path, monkeypatch):
    provide_redis_server(tmp_path, monkeypatch)
    ((code, output),) = follow("Test a server and its client", tmp_path, monkeypatch)
    assert (code, "Bad file format" in output) == (1, True)
