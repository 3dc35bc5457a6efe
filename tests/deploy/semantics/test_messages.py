"""The messages of a run, from the rings of its clients."""

import json
from mmap import mmap

import pytest
from tidefs.deploy.fstest.semantics.messages import messages_of
from tidefs.deploy.fstest.semantics.model import ExecutedStep, Message, MessageKind
from tidefs.deploy.fstest.testbed.recordings import RINGS
from tidefs.fs.flight_recorder import (
    NAMED,
    RECALL_ANSWERED,
    RECALL_RECEIVED,
    REQUEST_SENT,
    Recorder,
)

STEPS = [ExecutedStep(0, "writes", "", 10, 20), ExecutedStep(1, "reads", "", 30, 40)]


def client(directory, *events):
    """The times of the events are microseconds since second 1."""
    recorder, ring = Recorder(), mmap(-1, 4096)
    recorder.start(ring, (10**9 + 1000 * at_us for at_us, *_ in events).__next__)
    for _, inode, kind, details in events:
        recorder.record(inode, kind, **details)
    (directory / RINGS).mkdir(parents=True)
    (directory / RINGS / "1.ring").write_bytes(ring[:] if events else b"")
    return str(directory)


def sent(at_us, name):
    return at_us, 0, REQUEST_SENT, {"name": name}


def test_only_the_messages_of_the_steps_are_taken(tmp_path):
    a = client(
        tmp_path / "a",
        sent(-9, "Create"),
        (-8, 7, NAMED, {"parent": 6, "name": "x"}),
        sent(11, "Claim"),
        sent(12, "KeepAlive"),
        sent(25, "GetAttributes"),
        sent(26, "Commit"),
        sent(41, "Commit"),
    )
    b = client(
        tmp_path / "b",
        (13, 7, RECALL_RECEIVED, {"generation": 1}),
        (14, 6, RECALL_RECEIVED, {"generation": 1}),
        (15, 7, RECALL_ANSWERED, {"generation": 1}),
        (16, 99, RECALL_RECEIVED, {"generation": 2}),
        sent(31, "GetAttributes"),
    )
    assert messages_of([a, b], 0, 1, STEPS) == [
        Message(0, 11, MessageKind.REQUEST, "Claim"),
        Message(1, 13, MessageKind.RECALL, "Recall", "directory, x"),
        Message(1, 15, MessageKind.ANSWER, "Returned", "x"),
        Message(0, 26, MessageKind.REQUEST, "Commit"),
        Message(1, 31, MessageKind.REQUEST, "GetAttributes"),
    ]
    assert messages_of([a, client(tmp_path / "full disk")], 0, 1, STEPS) is None


@pytest.mark.mount
def test_the_report_on_a_running_cluster_shows_the_mechanism(make_cluster, tidefs_command):
    """Sequential semantics recalls at the write, and session semantics at the close."""
    cluster = make_cluster()
    report = cluster.directory.parent / "report.html"
    chosen = "--only=already-open", "--modes=strict,afs", "--rounds=1"
    done = tidefs_command("semantics", cluster.directory, *chosen, "--json", "--report", report)
    results = {one["mode"]: one for one in json.loads(done.stdout)["results"]}
    for mode, verb, request in ("strict", "writes", "Claim"), ("afs", "closes", "Publish"):
        step = next(one for one in results[mode]["steps"] if one["does"].startswith(verb))
        wanted = [("A", request, None), ("B", "Recall", "x"), ("B", "Returned", "x")]
        during = [
            (one["mount"], one["name"], one["about"])
            for one in results[mode]["messages"]
            if step["began_us"] <= one["at_us"] <= step["ended_us"]
        ]
        assert [one for one in dict.fromkeys(during) if one in wanted] == wanted
    for text in ("sequential", "session", ">Claim<", ">Recall x<", ">callback break<"):
        assert text in report.read_text()
