"""The commands of the tutorial work, and it shows their real output.

``REWRITE_SCRIPTS=1 pytest tests/docs/test_examples.py`` writes the current output into the
tutorial.
"""

import os
import re
import socket

import pytest
from tidefs.tests.docs.shell import assert_all_succeeded, run_in_shell
from tidefs.tests.tidy.packages import ROOT

pytestmark = pytest.mark.mount

TUTORIAL = ROOT / "docs" / "guide" / "tutorial.md"
BLOCK = re.compile(
    r"^(<!-- The output depends on timing. -->\n)?```console\n(.*?)^```$", re.M | re.S
)
STEP = re.compile(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", re.MULTILINE)
PROGRESS = re.compile(r"^waiting for .*\n", re.MULTILINE)
VARIABLE = re.compile(
    r"unix:\S+|\b[0-9a-f]{16}\b|(leader|follower) +(-|[\d.]+ \w+)|[\d.]+( \w?i?B)?"
)


def as_printed(output, directory):
    """Without lines of progress, and with the directory and the host name of the tutorial."""
    output = PROGRESS.sub("", output).replace(str(directory), "/tmp/tutorial")
    output = re.sub(r"unix:\S+/", "unix:/tmp/tutorial/cluster/run/", output)
    return re.sub(rf"(?<= ){re.escape(socket.gethostname())}(?=\s)", "alpha", output)


def masked_lines(output):
    masked = VARIABLE.sub("#", output).replace("# files fetched", "# file fetched")
    return [" ".join(line.split()) for line in masked.splitlines()]


def with_outputs(page, outputs):
    remaining = iter(outputs)

    def rewrite(block):
        steps = "".join(f"$ {command}\n{next(remaining)}" for command, _ in STEP.findall(block[2]))
        return f"{block[1] or ''}```console\n{steps}```"

    return BLOCK.sub(rewrite, page)


def test_the_tutorial(stage):
    page = TUTORIAL.read_text()
    steps = [
        (*step, bool(note)) for note, text in BLOCK.findall(page) for step in STEP.findall(text)
    ]
    commands = [command for command, _, _ in steps]
    results = run_in_shell(commands, stage)
    assert_all_succeeded(commands, results)
    outputs = [as_printed(result.output, stage) for result in results]
    if os.environ.get("REWRITE_SCRIPTS"):
        TUTORIAL.write_text(with_outputs(page, outputs))
        return
    for (command, shown, depends_on_timing), output in zip(steps, outputs, strict=True):
        if not depends_on_timing:
            assert set(masked_lines(shown)) <= set(masked_lines(output)), f"{command}\n{output}"
            assert command.startswith(("tidefs", "for")) or bool(shown) == bool(output), command
