"""The sentences of the lesson and of the explanations agree with all built-in experiments."""

import pytest
from tidefs.deploy.fstest.semantics import rules
from tidefs.deploy.fstest.semantics.catalogue import BUILT_IN, CATALOGUE
from tidefs.deploy.fstest.semantics.contents import summarised
from tidefs.deploy.fstest.semantics.explanations import explanation
from tidefs.deploy.fstest.semantics.lesson import COST, TOPICS
from tidefs.deploy.fstest.semantics.model import ERROR_PREFIX, LitmusResult, LitmusRun, outcome_of
from tidefs.deploy.fstest.semantics.orders import permuted
from tidefs.deploy.fstest.semantics.steps import APPENDING, Race, counted
from tidefs.deploy.fstest.semantics.syntax import parse


class Textbook:
    """The rules for `strict` and `afs`, as a program. A file is a list of words. With sessions,
    the lock rule of TideFS applies too."""

    def __init__(self, test, has_sessions):
        self.server = {file.name: [file.word] * file.blocks for file in test.files}
        self.copies, self.written = {}, set()
        self.has_sessions = has_sessions

    def do(self, step):
        return getattr(self, step.action.method)(step.who, *step.action.arguments)

    def open(self, who, name, *_):
        self.copies[who, name] = [*self.server[name]] if self.has_sessions else self.server[name]

    def close_file(self, who, name):
        if (who, name) in self.written:
            self.written.remove((who, name))
            self.server[name][:] = self.copies[who, name]

    def changed(self, who, name):
        self.written.add((who, name))
        return self.copies[who, name]

    def write(self, who, name, word, first, blocks):
        self.changed(who, name)[first : first + blocks] = [word] * blocks

    def append(self, who, name, records):
        self.changed(who, name).extend(["record"] * records)

    def append_word(self, who, name, word):
        self.changed(who, name)[-1] += word

    def add_one(self, who, name):
        number = int("".join(self.copies[who, name]) or 0)
        self.changed(who, name)[:] = [str(number + 1)]
        return f"{number} to {number + 1}"

    def read(self, who, name):
        return summarised(self.copies[who, name])

    def peek(self, who, name, *_):
        return summarised(self.server[name])

    read_number = peek

    def count_records(self, who, name, _):
        return counted(len(self.server[name]), "record")

    def size(self, who, name):
        return counted(len(self.server[name]), "block")

    def look_up(self, who, name):
        return "there" if name in self.server else "absent"

    def create(self, who, name):
        self.server[name] = []

    def publish(self, who, name, word, blocks):
        self.server[name] = [word] * blocks

    def rename(self, who, old, new):
        self.server[new] = self.server.pop(old)

    def delete(self, who, name):
        del self.server[name]

    lock, unlock = open, close_file


def by_the_rules(test, mode):
    """The outcomes of all orders of a race."""
    has_race = any(isinstance(part, Race) for part in test.program)
    outcomes = set()
    for order in permuted(test) if has_race else [test]:
        textbook = Textbook(test, has_sessions=mode == "afs")
        seen = {step.key: textbook.do(step) for step in order.steps}
        outcomes.add(outcome_of(test, {key: value for key, value in seen.items() if value}))
    return outcomes


def follows_the_rules(test, mode, allowed):
    """The model takes a step as atomic, whereas in `strict` its calls may interleave with others.
    No mode promises an outcome of lost-update."""
    if test.name == "lost-update":
        return by_the_rules(test, mode) <= allowed
    return by_the_rules(test, mode) == allowed - ({"mixed", "split"} if mode == "strict" else set())


PLAIN = {name: test for name, test in BUILT_IN.items() if not (test.has_faults or test.uses("map"))}


@pytest.mark.parametrize("mode", ["strict", "afs"])
@pytest.mark.parametrize("name", PLAIN)
def test_a_mode_allows_just_what_its_rules_give(name, mode):
    assert follows_the_rules(PLAIN[name], mode, PLAIN[name].guarantees[mode].allowed)


def allowed_in(mode, test):
    return test.guarantees[mode].allowed


def is_sequential(mode, test):
    return allowed_in(mode, test) <= allowed_in("strict", test)


def reads_unclosed_writes(test):
    """Whether, outside of a race, a machine looks at data that another has not closed."""
    writers = set()
    for step in () if test.repeats > 1 else test.steps:
        method = step.action.method
        if method in ("peek", "size") and writers - {step.who}:
            return True
        if method in ("write", *APPENDING):
            writers.add(step.who)
        elif method == "close_file":
            writers.discard(step.who)
    return False


def only_reads_after_closes(test):
    methods = [step.action.method for step in test.steps if step.action.method != "close_file"]
    writers = {step.who for step in test.steps if step.action.method == "write"}
    return (
        len(writers) == 1 and not reads_unclosed_writes(test) and methods[-2:] == ["open", "read"]
    )


def reads_without_reopening(test):
    methods = [step.action.method for step in test.steps]
    return methods[-2:] == ["close_file", "read"]


def has_two_writers(test):
    return test.repeats == 1 and len({s.who for s in test.steps if s.action.method == "write"}) == 2


def last_close_wins(test):
    """The outcome if the last writer to close were the only one."""
    *_, last = (step.who for step in test.steps if step.action.method == "close_file")
    others = [step for step in test.steps if step.action.method == "write" and step.who != last]
    alone = test._replace(program=tuple(step for step in test.steps if step not in others))
    return by_the_rules(alone, "strict")


def differs_but_may_not(test):
    return allowed_in("nfs", test) > allowed_in("strict", test)


CLAIMS = {
    "Only sequential semantics promises that B sees each write at once.": (
        lambda test: reads_unclosed_writes(test) and test.name != COST.test,
        lambda test: differs_but_may_not(test) and not is_sequential("afs", test),
    ),
    "In all three, an open of the same file after the close finds the write.": (
        only_reads_after_closes,
        lambda test: is_sequential("nfs", test) and is_sequential("afs", test),
    ),
    "B has not reopened: a session keeps its version; a cache may be stale.": (
        reads_without_reopening,
        lambda test: differs_but_may_not(test) and not is_sequential("afs", test),
    ),
    "Where writes stay cached until the close, the last close wins.": (
        has_two_writers,
        lambda test: allowed_in("afs", test) == last_close_wins(test),
    ),
    "A session publishes the whole file; the others send only the written bytes.": (
        lambda test: has_two_writers(test) and test.files[0].blocks > 1,
        lambda test: is_sequential("nfs", test) and not is_sequential("afs", test),
    ),
    "A recall or a callback tells B at once; a cached name may be stale.": (
        lambda test: test.uses("look_up"),
        lambda test: differs_but_may_not(test) and is_sequential("afs", test),
    ),
}
"""For each sentence, the experiments of which it speaks, and what it says of them."""


@pytest.mark.parametrize("topic", TOPICS, ids=lambda topic: topic.test)
def test_a_sentence_of_the_lesson_holds_for_all_experiments(topic):
    applies, holds = CLAIMS[topic.why]
    tests = [test for test in PLAIN.values() if applies(test)]
    assert BUILT_IN[topic.test] in tests
    assert [test.name for test in tests if not holds(test)] == []


def explanations_of(test, mode):
    """Those of each outcome that the mode allows, for each other prediction."""
    guarantee = test.guarantees[mode]
    for seen in (outcome for outcome in test.outcomes if outcome.name in guarantee.allowed):
        run = LitmusRun(seen.name, dict.fromkeys(test.observed, "") | seen.example, [])
        for predicted in (outcome.name for outcome in test.outcomes if outcome is not seen):
            wrong = {mode: guarantee._replace(allowed=frozenset({predicted}))}
            yield explanation(LitmusResult(test._replace(guarantees=wrong), mode, mode, [run]))


@pytest.mark.parametrize("tests", [BUILT_IN, CATALOGUE], ids=["textbook", "default"])
def test_an_explanation_states_a_rule_only_with_the_exceptions_that_apply(tests):
    for test in (test for test in tests.values() if not test.classify):
        for mode, guarantee in test.guarantees.items():
            for said in explanations_of(test, mode):
                assert said, (test.name, mode)
                is_general = any(rule in said for rule in rules.RULES[mode].values())
                if test.uses("disconnect"):
                    assert not is_general
                    assert rules.OFFLINE in said or rules.SLOW_LINK in said
                elif test.uses("map"):
                    assert rules.MAPPING in said
                elif mode != "nfs" and not test.has_faults:
                    model = "afs" if mode in ("afs", "coda") else "strict"
                    is_textbook = follows_the_rules(test, model, guarantee.allowed)
                    assert is_general == is_textbook, (test.name, mode, said)
                    assert is_textbook or "differs from the textbook" in said


def explained(text, mode, value):
    test = parse("mine", f"file x contains old\n{text}".encode())
    seen = {test.observed[-1]: value}
    return explanation(
        LitmusResult(test, mode, mode, [LitmusRun(outcome_of(test, seen), seen, [])])
    )


DELETED = "A opens x\nB deletes x\nA reads x\nexpect all: "


def test_estale_is_explained_as_a_difference_from_the_textbook():
    said = explained(DELETED + "ESTALE", "nfs", "old")
    assert "sees old, not ESTALE. TideFS differs from the textbook here: a stateless NFS" in said
    assert "cached" not in said


@pytest.mark.parametrize(
    ("mode", "predicted", "value", "ending"),
    [
        ("afs", "ESTALE", "old", "until its last close on any machine."),
        ("nfs", "ENOENT", "old", "until its last close on any machine."),
        ("nfs", "old", f"{ERROR_PREFIX}ESTALE (Stale)", "that the servers have deleted."),
        ("nfs", "old", f"{ERROR_PREFIX}EIO (I/O error)", "fails with EIO."),
    ],
)
def test_an_error_gets_no_rule_of_another_topic(mode, predicted, value, ending):
    assert explained(DELETED + predicted, mode, value).endswith(ending)
