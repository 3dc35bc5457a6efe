"""On a temporary cluster, the machines are equal, and sessions follow the protocol of AFS."""

import json
import re
import tempfile

import pytest
from tidefs.deploy.fstest.semantics import scratch_space
from tidefs.deploy.fstest.semantics.catalogue import BUILT_IN, text_of
from tidefs.deploy.fstest.semantics.lesson import WITHOUT_WRITE_BACK
from tidefs.deploy.fstest.semantics.steps import Race
from tidefs.deploy.fstest.testbed.spare_space import SpareCapacity
from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.limits import MIB

pytestmark = pytest.mark.timeout(400)

NFS_TTL_US = 3_000_000


def swapped(text):
    """The experiment with the steps of A and B exchanged."""
    return re.sub(r"^( *)([AB]) ", lambda it: f"{it[1]}{'BA'[it[2] == 'B']} ", text, flags=re.M)


def test_only_a_close_after_a_write_breaks_a_callback(either_way):
    text = """file x contains old
        B opens, reads and closes x
        A opens, reads and closes x
        A creates x with v1
        A creates x with v2
        B opens, reads and closes x"""
    for result in either_way.results("--modes=session,coda", texts=[text, swapped(text)]):
        during = [
            {
                one["name"]
                for one in result["messages"]
                if step["began_us"] <= one["at_us"] <= step["ended_us"]
            }
            & {"Publish", "Recall"}
            for step in result["steps"]
        ]
        assert during == [set(), set(), {"Publish", "Recall"}, {"Publish"}, set()], result


def test_closed_files_and_initial_files_survive_a_crash(either_way):
    closed = "A creates y with v1\nA opens y to write\nA writes v2 to y\nA closes y\nA crashes\n"
    closed += "B opens, reads and closes y"
    alone = "file x contains old\nA crashes\nA opens, reads and closes x"
    texts = [closed, swapped(closed), alone]
    assert either_way.outcomes("--modes=session", texts=texts) == ["v2", "v2", "old"]


@pytest.mark.full
def test_the_letters_change_no_outcome_of_a_built_in_experiment(either_way):
    texts = [
        re.sub(".* until .*", "", text_of(name))
        for name, test in BUILT_IN.items()
        if not any(isinstance(part, Race) for part in test.program)
        and (either_way.has_mounts or not test.uses("map"))
    ]
    modes = "--modes=strict,nfs,afs,coda,uncached"
    results = either_way.results(modes, texts=[*texts, *map(swapped, texts)])
    half = len(results) // 2
    assert half > len(texts)
    for pair in zip(results[:half], results[half:], strict=True):
        took_us = max(one["steps"][-1]["ended_us"] for one in pair)
        has_expired = pair[0]["mode"] == "nfs" and took_us > NFS_TTL_US
        assert pair[0]["observed"] == pair[1]["observed"] or has_expired, pair


def test_each_close_is_published_only_on_the_temporary_cluster(either_way, make_cluster):
    """With the default options, a mount buffers the later files under its write lease."""
    names = "uvwxyz"
    text = "\n".join(f"A creates {name} with new" for name in names)

    def run(*source):
        done = either_way(*source, "--json", "--modes=session", "--rounds=1", texts=[text])
        document = json.loads(done.stdout)
        sent = [message["name"] for message in document["results"][0]["messages"]]
        is_noted = any(f"Sessions use -o {WITHOUT_WRITE_BACK}" in one for one in document["notes"])
        return sent.count("Publish") == len(names), is_noted

    assert run() == (True, True)
    assert run(make_cluster().directory) == (False, False)


def test_a_small_temporary_directory_is_named_with_the_remedy(without_fuse, monkeypatch):
    monkeypatch.setattr(
        scratch_space, "spare_space", lambda *_: SpareCapacity(free_mib * MIB, 10_000)
    )
    options = "--only=own-write", "--modes=session", "--json"
    free_mib = 20
    said = without_fuse(*options, exit_code=Exit.MISSING_PREREQUISITE).stderr
    assert re.search(f"{tempfile.gettempdir()} has 20 MiB free, .* needs 128 MiB; set TMPDIR", said)
    free_mib = 130
    done = without_fuse(*options)
    assert re.match("the diagrams will show no messages: .*set TMPDIR", done.stderr)
    assert '"messages": null' in done.stdout


def test_the_conflict_copy_of_a_name_with_a_suffix_is_found(either_way):
    text = """file notes.txt contains old
        A opens, reads and closes notes.txt
        A disconnects
        A creates notes.txt with mine
        B creates notes.txt with theirs
        A reconnects
        B reads the conflict copy of notes.txt"""
    assert either_way.outcomes(texts=[text]) == ["old, mine"]
