"""Messages have no unknown fields, and errors keep their data."""

import importlib
import pkgutil

import pytest
from tidefs.fs import messages
from tidefs.fs.codec import convert, pack, unpack
from tidefs.fs.errors import Code, ErrorData, TideError
from tidefs.fs.messages.access import Accesses
from tidefs.fs.messages.base import Message
from tidefs.fs.messages.refusals import NEEDS_OWNER
from tidefs.fs.rpc.connection import DETAIL_MAX, ERROR
from tidefs.tests.fs.rpc.ends import Ends, frame_of
from tidefs.tests.fuzz.samples import sample

SERVERS = (0xABC, 0xFFFF_0000_0000_0001)
ERRORS = [
    TideError(Code.FENCED, "chunk: 7", data=ErrorData(token=41)),
    TideError(Code.REPLICA_FAILED, "tcp:a:77", data=ErrorData(failed_servers=SERVERS)),
    TideError(
        Code.REPLICA_FAILED,
        "x" * DETAIL_MAX,
        data=ErrorData(failed_servers=SERVERS, is_disk_full=True),
    ),
    TideError(Code.WRONG_ROLE, NEEDS_OWNER, data=ErrorData(lacks_access=True)),
    TideError(
        Code.SESSION_EXPIRED,
        "session 2 was evicted by an administrator",
        data=ErrorData(is_evicted=True),
    ),
    TideError(Code.CROSS_DEVICE, "inode 2 is in volume 1", data=ErrorData(crosses_volumes=True)),
    TideError(Code.FENCED, "the group was recovered: stop this server"),
]


@pytest.fixture(scope="module")
def kinds():
    names = [one.name for one in pkgutil.iter_modules(messages.__path__, "tidefs.fs.messages.")]
    return [
        one
        for name in [*names, "tidefs.fs.attributes", "tidefs.metaserver.state.entries"]
        for one in vars(importlib.import_module(name)).values()
        if isinstance(one, type) and issubclass(one, Message) and one.__module__ == name
    ]


def test_every_message_rejects_an_unknown_field(kinds):
    for kind in kinds:
        fields = unpack(pack(sample(kind)))
        assert convert(kind, fields) == sample(kind)
        with pytest.raises(TideError, match="malformed"):
            convert(kind, [*fields, "new"])


def test_an_unknown_access_limit_is_not_ignored():
    fields = unpack(pack(sample(Accesses)))
    fields[0][0].append("a new limit")
    with pytest.raises(TideError, match="malformed"):
        convert(Accesses, fields)


@pytest.mark.parametrize("error", ERRORS, ids=lambda error: error.code.name)
def test_error_data_arrives_and_survives_wrapping(error):
    ends = Ends().flow()
    ends.ask()
    ends.server.fail(ends.flow().asked[0].number, error)
    received = ends.flow().outcomes[0][0].copy("wrapped")
    assert (received.code, received.data) == (error.code, error.data)


def test_error_data_can_grow_and_the_text_means_nothing():
    ends = Ends().flow()
    data = [*ErrorData(token=3), "new"]
    ends.client.received(frame_of(ERROR, ends.ask().number, Code.FENCED, "seen: 9", 0, data))
    assert ends.outcomes[0][0].data == ErrorData(token=3)


@pytest.mark.parametrize("data", [None, 7, "text", ["text"], {"token": 1}])
def test_invalid_error_data_is_malformed(data):
    ends = Ends().flow()
    with pytest.raises(TideError, match="malformed"):
        ends.client.received(frame_of(ERROR, ends.ask().number, Code.FENCED, "", 0, data))
