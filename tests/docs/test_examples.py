"""The commands of the guide work on one machine, and it shows their real output.

``REWRITE_SCRIPTS=1 pytest tests/docs/test_examples.py`` writes the current output into the pages,
where it is then abridged by hand.
"""

import getpass
import os
import re
import socket

import pytest
from tidefs.tests.docs.pages import text_of
from tidefs.tests.docs.shell import assert_all_succeeded, run_in_shell
from tidefs.tests.docs.transcripts import GUIDE, runs_elsewhere, steps_of
from tidefs.tests.tidy.packages import ROOT

pytestmark = [pytest.mark.mount, pytest.mark.ci]

HOME = "/home/ann"
PROGRESS = re.compile(r"^waiting for .*\n", re.MULTILINE)


def local_steps(page):
    return [step for step in steps_of(page) if not runs_elsewhere(step)]


def as_printed(output, directory):
    """Without lines of progress, and with the directory, user and host name of the guide."""
    output = PROGRESS.sub("", output).replace(str(directory), HOME)
    output = re.sub(r"unix:\S+/", f"unix:{HOME}/cluster/run/", output)
    output = re.sub(rf"(?<=:\d\d  ){re.escape(getpass.getuser())}(?= )", "ann", output)
    return re.sub(rf"(?<= ){re.escape(socket.gethostname())}(?=\s)", "alpha", output)


def with_outputs(text, steps, outputs):
    rewritten = ""
    for step, output in zip(steps, outputs, strict=True):
        before, _, text = text.partition(f"$ {step.command}\n{step.shown}")
        rewritten += f"{before}$ {step.command}\n{output}"
    return rewritten + text


@pytest.mark.parametrize("page", [page for page in GUIDE if local_steps(page)])
def test_the_commands_of_a_page(page, stage):
    steps = local_steps(page)
    commands = [step.command for step in steps]
    results = run_in_shell(commands, stage)
    assert_all_succeeded(commands, results)
    outputs = [as_printed(result.output, stage) for result in results]
    if os.environ.get("REWRITE_SCRIPTS"):
        (ROOT / page).write_text(with_outputs(text_of(page), steps, outputs))
        return
    for step, output in zip(steps, outputs, strict=True):
        assert step.missing_from(output) == [], f"{step.command}\n{output}"
        is_abridged = step.command.startswith(("tidefs", "for"))
        assert is_abridged or bool(step.shown) == bool(output), step.command
