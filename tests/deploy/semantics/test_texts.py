"""Explanations and tables, from given observations."""

import pytest
from tidefs.deploy.fstest.semantics import screens, tables
from tidefs.deploy.fstest.semantics.catalogue import text_of
from tidefs.deploy.fstest.semantics.explanations import explanation
from tidefs.deploy.fstest.semantics.model import LitmusResult, LitmusRun
from tidefs.deploy.fstest.semantics.syntax import parse

CONFLICT = "remove/update conflict, in which the write takes precedence"


def result_of(text, mode, *outcomes):
    test = parse("mine", text.encode())
    examples = {one.name: one.example for one in test.outcomes}
    return LitmusResult(
        test, mode, mode, [LitmusRun(name, examples[name], []) for name in outcomes]
    )


@pytest.mark.parametrize(
    ("name", "outcome", "lines"),
    [("cut-off-remove-write", "it stays", (8, 9)), ("cut-off-write-remove", "back again", (7, 8))],
)
def test_a_wrong_prediction_names_the_conflict_of_a_removal_and_a_write(name, outcome, lines):
    text = text_of(name).partition("expect")[0] + "expect coda: gone"
    said = explanation(result_of(text, "coda", outcome))
    assert "Line {} deletes x, and line {} writes it".format(*lines) in said
    assert CONFLICT in said


@pytest.mark.parametrize(
    "steps",
    [
        "B disconnects\nB deletes x\nB reconnects\nA creates x with new",
        "B disconnects\nB deletes x\nA creates y with new\nB reconnects",
        "A deletes x\nB disconnects\nB creates x with new\nB reconnects",
    ],
)
def test_changes_in_sequence_or_of_other_files_are_no_conflict(steps):
    text = f"file x contains old\n{steps}\nA looks up x\n"
    text += "outcome gone = absent: a\noutcome stays = there: b\nexpect coda: gone"
    said = explanation(result_of(text, "coda", "stays"))
    assert "offline machine" in said
    assert CONFLICT not in said


@pytest.mark.parametrize("table", [screens.side_by_side, tables.summary])
def test_a_cell_is_folded_between_its_values(table):
    first, second = "not yet", "there at once"
    text = "file x contains old\nB looks up x\n"
    text += f"outcome {first} = absent: a\noutcome {second} = there: b"
    results = [result_of(text, mode, first, second) for mode in ("strict", "nfs", "afs")]
    shown = "\n".join(table(results))
    assert shown.count(first) >= len(results) <= shown.count(second), shown
