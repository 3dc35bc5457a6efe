"""Names of servers on several machines."""

import pytest
from tidefs.deploy.admin.leader.server_names import ServerNames
from tidefs.deploy.terminal.exits import Failure
from tidefs.fs.messages.locations import ServerAddress

SERVERS = [
    ("alpha", "10.0.0.1", "chunk-1"),
    ("beta", "10.0.0.2", "chunk-1"),
    ("beta", "10.0.0.2", "chunk-2"),
    ("clone", "10.0.0.3", "chunk-1"),
    ("clone", "10.0.0.4", "chunk-1"),
    ("alpha", "10.0.0.1", "chunk-1"),  # lost with an earlier directory of this machine
    ("manual", "10.0.0.5", "server"),
]
IDS = [number << 56 for number in range(1, len(SERVERS) + 1)]


@pytest.fixture
def names():
    made = ServerNames("chunkserver", {IDS[0]: "chunk-1"})
    made.learn(
        ServerAddress(server, host, [f"unix:/srv/run/{name}.sock", f"tcp:{address}:1"])
        for server, (host, address, name) in zip(IDS, SERVERS, strict=True)
    )
    return made


def test_each_name_that_is_shown_selects_its_server(names):
    assert [names.label(one) for one in IDS] == [
        "chunk-1",
        "beta:chunk-1",
        "beta:chunk-2",
        "10.0.0.3:chunk-1",
        "10.0.0.4:chunk-1",
        "",
        "",
    ]
    assert [names.find(names.name_of(one), IDS, "") for one in IDS] == IDS


@pytest.mark.parametrize("word", ["manual", "10.0.0.5", "0700"])
def test_a_host_or_an_id_prefix_selects_a_server(names, word):
    assert names.find(word, IDS, "") == IDS[6]


@pytest.mark.parametrize("word", ["beta", "clone:chunk-1", "alpha:chunk-1"])
def test_an_ambiguous_name_is_refused(names, word):
    with pytest.raises(Failure, match="names several chunkservers; choose: "):
        names.find(word, IDS, "")


@pytest.mark.parametrize("word", ["", "chunk-2", "beta:", "070"])
def test_an_unknown_name_is_refused(names, word):
    with pytest.raises(Failure, match="is unknown; there are: chunk-1, beta:chunk-1"):
        names.find(word, IDS, "is unknown")


def test_ids_in_sentences_become_names(names):
    text = f"chunkserver {IDS[1]:016x} on beta and chunkserver {IDS[6]:016x} on manual are down"
    assert names.in_text(text) == f"beta:chunk-1 and chunkserver {IDS[6]:016x} on manual are down"
