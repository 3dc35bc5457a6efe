"""The commands of the guides to ``semantics`` and ``stress`` print what the guides show."""

import re

import pytest
from tidefs.deploy.fstest.semantics.catalogue import BUILT_IN
from tidefs.deploy.fstest.semantics.phrases import ACTIONS, FILES, OF_SERVER, meaning_of
from tidefs.tests.docs.shell import run_in_shell
from tidefs.tests.tidy.packages import ROOT

pytestmark = pytest.mark.timeout(900)

SEMANTICS, STRESS = (
    (ROOT / "docs" / page).read_text() for page in ("guide/semantics.md", "guide/stress.md")
)
EXAMPLES = dict(re.findall(r"```console\n\$ (.*?)\n(.*?)```", SEMANTICS + STRESS, re.S))
SAVED = dict(re.findall(r"as `(\w+\.txt)`:\n\n```text\n(.*?)```", SEMANTICS, re.S))
CONFORMANCE = "tidefs semantics ./tide"
SCREEN_LINES = 24
LOG_LINE = re.compile(r"^\d{4}-\d\d-\d\d ", re.M)
PROGRESS = re.compile(r"^( +\d+:\d\d |\d+/\d+ ).*\n( {9}.*\n)*", re.M)


def run_example(command, directory, more=""):
    """Return the exit code and the output, which must have the example's lines. These vary with
    timing, so a line counts only up to its first colon, number or further column."""
    for name, text in SAVED.items():
        (directory / name).write_text(text)
    ((_, status, output),) = run_in_shell([command + more], directory)
    starts = [
        re.split(r"\d|\.\.\.|:|  ", line.strip())[0]
        for line in EXAMPLES[command].splitlines()
        if not line.startswith((" ", "Excused", "Omitted")) and "not exercised" not in line
    ]
    assert [start for start in starts if start not in output] == [], output
    assert not LOG_LINE.search(output), output
    return status, output


@pytest.mark.ci
@pytest.mark.mount
@pytest.mark.parametrize("command", sorted(EXAMPLES.keys() - {CONFORMANCE}))
def test_an_example(command, stage):
    status, output = run_example(command, stage)
    fails = re.search("UNEXPECTED|Violated", EXAMPLES[command])
    assert status == bool(fails), output
    if "stress" in command and not fails:
        assert len(PROGRESS.sub("", output).splitlines()) <= SCREEN_LINES
        assert len(PROGRESS.findall(output)) <= 8


@pytest.mark.ci
@pytest.mark.mount
def test_the_conformance_suite_runs_every_test_and_fits_one_screen(stage, make_cluster):
    (stage / "tide").symlink_to(make_cluster().directory)
    status, output = run_example(CONFORMANCE, stage, " --rounds 1 --report modes.html")
    assert status == 0, output
    assert len(output.splitlines()) <= SCREEN_LINES, output
    assert re.search(r"conformance suite: .* minutes", output)
    page = (stage / "modes.html").read_text()
    assert page.count("<figure>") == sum(len(test.guarantees) for test in BUILT_IN.values())
    assert "Cost: " in page


def test_the_phrases_of_the_guide_exist():
    table = SEMANTICS.partition("| to | write |")[2].partition("\n\n")[0]
    steps = re.findall("`[AB] (.*?)`", table)
    assert steps
    for step in steps:
        meaning_of(step, ACTIONS)
    for line in re.findall("`((?:file|the server) .*?)`", table):
        meaning_of(line, {**FILES, **OF_SERVER})


def test_the_guides_are_short():
    assert len(SEMANTICS.split()) <= 1_500
    assert len(STRESS.split()) <= 800
