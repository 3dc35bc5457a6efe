"""The textbooks' first example: A appends c to ab, and B reads before A closes."""

import pytest
from tidefs.deploy.fstest.semantics.contents import APPENDED, block, described
from tidefs.deploy.fstest.semantics.phrases import MistakeError
from tidefs.deploy.fstest.semantics.syntax import parse

pytestmark = pytest.mark.timeout(400)

EXAMPLE = """file x contains ab
    A opens x to append
    A appends c to x
    B waits 1 second
    B opens, reads and closes x
    A closes x
    B opens, reads and closes x
"""


@pytest.mark.ci
def test_a_session_hides_an_append_until_the_close(either_way):
    results = either_way.results("--modes=sequential,session", "--only=append", texts=[EXAMPLE])
    assert [[*result["observed"]] for result in results] == [
        ["all there"],
        ["one's lost"],
        ["abc, abc"],
        ["ab, abc"],
    ]


@pytest.mark.ci
def test_on_a_cluster_only_a_file_changes_the_default(without_fuse, make_cluster):
    options = make_cluster().directory, "--modes=afs", "--rounds=1"
    early, both = without_fuse.results(*options, "--only=read-after-append,append")
    assert early["became_fresh"]
    assert ([*both["observed"]], both["allowed"]) == (["all there"], ["all there"])
    output = without_fuse(*options, texts=[EXAMPLE + "expect afs: ab, abc"]).stdout
    assert "Sessions use -o append=close," in output


@pytest.mark.parametrize(
    ("words", "seen"),
    [("ab +c", "abc"), ("ab +c +c", "abcc"), ("+c", "c"), ("ab ab +c", "ab abc"), ("A +b", "ab")],
)
def test_an_appended_word_continues_the_word_before_it(words, seen):
    blocks = (block(word.replace("+", APPENDED), 64) for word in words.split())
    assert described(b"".join(blocks), 64) == seen


def test_a_prediction_consists_of_the_words_of_the_experiment():
    def allowed(values):
        return parse("mine", f"{EXAMPLE}expect afs: {values}".encode()).guarantees["afs"].allowed

    assert allowed("ab, ab c") == allowed("AB, abc") == {"ab, abc"}
    with pytest.raises(MistakeError, match='no step can see "abd"'):
        allowed("ab, abd")
