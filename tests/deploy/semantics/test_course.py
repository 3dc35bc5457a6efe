"""The exercises for teachers, and the steps that need real clients and servers."""

import re

import pytest
from tidefs.deploy.fstest.semantics.syntax import parse
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.tidy.packages import ROOT

pytestmark = pytest.mark.timeout(400)

EXERCISES = (ROOT / "docs/recipes/exercises.md").read_text()
ANSWERED = {
    number: text + "\n".join(re.findall("`(expect .*?)`", row))
    for text, number in re.findall(r"```text\n(question: (\d+).*?)```", EXERCISES, re.S)
    for row in re.findall(rf"^\| {number} \|.*", EXERCISES, re.M)
}


def judged_modes(text):
    guarantees = parse("exercise", text.encode()).guarantees
    modes = [mode for mode, guarantee in guarantees.items() if guarantee.allowed]
    return [mode for mode in modes if mode in ("strict", "nfs", "afs")] or modes


def test_every_exercise_has_an_answer():
    assert len(ANSWERED) == EXERCISES.count("question:") >= 8
    assert all(map(judged_modes, ANSWERED.values()))


@pytest.mark.parametrize("number", ANSWERED)
def test_the_answer_to_an_exercise_is_right(number, either_way):
    modes = judged_modes(ANSWERED[number])
    results = either_way.results("--modes", ",".join(modes), texts=[ANSWERED[number]])
    assert [one["verdict"] for one in results] == ["allowed"] * len(modes)


def test_a_change_whose_reply_is_lost_is_sent_twice_and_applied_once(either_way):
    lossless = "file x contains old\nA deletes x\nB looks up x"
    lossy = lossless.replace("A deletes", "A loses the reply to its next change\nA deletes")
    unused = "A loses the reply to its next change\nA looks up x"
    results = either_way.results("--modes=close-to-open", texts=[lossy, unused, lossless])
    assert [one["observed"] for one in results] == [{"absent": 1}] * 3
    sent = [[message["name"] for message in one["messages"]].count("Unlink") for one in results]
    assert sent == [2, 0, 1]


def test_faults_that_a_run_leaves_do_not_reach_the_next_run(either_way):
    start = "file x contains old\nA opens x to write\nA writes new to x\n"
    faults = ["A is cut off", "A crashes and stays down", "A closes x"]
    texts = [f"{start}{fault}\nthe server reads x" for fault in faults]
    outcomes = either_way.outcomes("--modes=close-to-open,coda", texts=texts)
    assert outcomes == ["old", "old", "old", "old", "new", "new"]


def test_a_mount_in_mode_coda_notices_that_it_is_cut_off(either_way):
    text = """file x contains old
        A opens, reads and closes x
        A is cut off
        A creates x with mine
        the server reads x
        A reconnects
        the server reads x"""
    assert either_way.outcomes("--modes=coda", texts=[text]) == ["old, old, mine"]


def test_a_wrong_prediction_gets_the_rule_of_its_semantics(without_fuse, tmp_path):
    text = """file x contains old
        B opens x
        A creates x with new
        the server reads x
        B reads x
        expect session: new, new"""
    report = tmp_path / "report.html"
    options = "--modes=session", "--report", report
    output = " ".join(without_fuse(*options, texts=[text], exit_code=Exit.FAILURE).stdout.split())
    assert (
        'Line 5, "B reads x", sees old, not new. "old" comes from the initial contents. The step'
        " has sent no request. An open file shows the version at its open"
    ) in output
    for words in ("sees old, not new", ">the server reads x: <"):
        assert words in report.read_text()


def test_a_fault_of_the_network_is_refused_on_a_given_cluster(without_fuse):
    done = without_fuse("127.0.0.1:1", texts=["A is cut off"], exit_code=Exit.USAGE)
    assert "needs a temporary cluster; omit SOURCE" in done.stderr
