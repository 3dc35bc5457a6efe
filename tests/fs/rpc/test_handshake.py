"""Processes of different protocol versions tell each other their releases and the remedy."""

import pytest
from tidefs.fs.codec import pack, unpack
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.hello import Hello, Welcome
from tidefs.fs.releases import THIS_RELEASE, release_of
from tidefs.fs.rpc.connection import Connection
from tidefs.fs.rpc.handshake import PROTOCOL_VERSION, check_welcome, welcome
from tidefs.tests.fs.rpc.ends import CLIENT, SERVER, Ends, taken

LATER = PROTOCOL_VERSION + 1


def test_the_frames_of_hello_and_refusal_are_frozen():
    client = Connection("x", hello=Hello(5, 5, "sea", "chunkserver", 7, "0.8.0"))
    server = Connection("x", identity=SERVER)
    server.refuse(TideError(Code.WRONG_PROTOCOL, "why"))
    assert [unpack(pack(frame.header)) for end in (client, server) for frame in taken(end)] == [
        [0, [5, 5, "sea", "chunkserver", 7, "0.8.0"]],
        [2, 48, "why"],
    ]


@pytest.mark.parametrize(
    ("hello", "release", "remedy"),
    [
        (Hello(1, 1, "sea", "client", 0), "0.3 or older", "unmount, and mount again"),
        (Hello(3, 4, "sea", "client", 0), "0.7", "unmount, and mount again"),
        (Hello(3, 4, "sea", "metaserver", 1), "0.7", "unmount, stop all servers"),
        (Hello(LATER, LATER, "sea", "client", 0, "9.1"), "9.1", "install release 9.1 on all"),
        (Hello(1, LATER, "lake", "new role", 0, "9.1"), "9.1", "machines, stop all servers"),
        (Hello(LATER, LATER, "sea", "client", 0, "\x1b[2J"), "unknown", "stop all servers"),
    ],
)
def test_a_refusal_names_both_releases_and_the_remedy(hello, release, remedy):
    with pytest.raises(TideError) as caught:
        welcome(SERVER, hello)
    assert caught.value.code is Code.WRONG_PROTOCOL
    for part in (f"release {THIS_RELEASE}", f"release {release}", remedy):
        assert part in caught.value.detail


def test_releases_of_one_protocol_version_work_together():
    hello = Hello(PROTOCOL_VERSION, PROTOCOL_VERSION, "sea", "client", 0, "9.1")
    assert Ends(hello).flow().client.remote.version == PROTOCOL_VERSION


def test_a_welcome_of_another_version_is_refused():
    with pytest.raises(TideError, match=r"the metaserver release 0\.7; install"):
        check_welcome(CLIENT.hello(), Welcome(4, "sea", "metaserver", 1, 1), None)


@pytest.mark.parametrize("stated", ["\x1b[2J", "0.7.0\n", "9" * 5000, "0.7" + "a" * 99, "new", ""])
def test_a_text_that_is_no_release_is_not_shown(stated):
    assert release_of(stated) == ""
