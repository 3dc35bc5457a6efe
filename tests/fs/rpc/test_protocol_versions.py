"""Messages can grow in protocol version 2, and release 0.3 understands what it is sent."""

import importlib
import pkgutil
import subprocess
import sys

import msgspec
import pytest
from tidefs.fs import messages
from tidefs.fs.codec import convert, pack, unpack
from tidefs.fs.errors import Code, ErrorData, TideError
from tidefs.fs.messages.access import Accesses
from tidefs.fs.messages.base import (
    Message,
    Since2,
    StrictMessage,
    from_wire,
    to_version_1,
    to_wire,
)
from tidefs.fs.messages.chunk import Heartbeat
from tidefs.fs.messages.hello import Hello
from tidefs.fs.messages.meta import Alive, Commit, KeepAlive
from tidefs.fs.messages.modlog import BatchedChange, Reintegrate
from tidefs.fs.messages.raft import HeartbeatReply
from tidefs.fs.messages.refusals import NEEDS_OWNER
from tidefs.fs.rpc.connection import DETAIL_MAX, ERROR
from tidefs.tests.fs.rpc.test_connection import Ends, frame_of, taken
from tidefs.tests.fuzz.samples import sample
from tidefs.tests.released import source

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


def speaking(version):
    return Ends(Hello(1, version, "sea", "client", 0)).flow()


def failing(version, error):
    ends = speaking(version)
    ends.ask()
    ends.server.fail(ends.flow().asked[0].number, error)
    return ends


@pytest.fixture(scope="module")
def in_0_3(tmp_path_factory):
    """Return a function that runs a program in release 0.3, from ``given`` to ``result``."""
    path = source.unpack("0.3", tmp_path_factory.mktemp("release"))

    def run(program, given=None):
        whole = f"""import sys
from tidefs.fs.codec import convert, pack, unpack
from tidefs.fs.errors import Code, TideError
assert sys.argv[1] in sys.modules["tidefs"].__file__
given = unpack(sys.stdin.buffer.read())
{program}
sys.stdout.buffer.write(pack(result))"""
        command = [sys.executable, "-c", whole, path]
        return unpack(subprocess.check_output(command, input=pack(given), cwd=path))

    return run


@pytest.fixture(scope="module")
def kinds():
    names = [one.name for one in pkgutil.iter_modules(messages.__path__, "tidefs.fs.messages.")]
    return [
        one
        for name in [*names, "tidefs.fs.attributes", "tidefs.metaserver.state.entries"]
        for one in vars(importlib.import_module(name)).values()
        if isinstance(one, type) and issubclass(one, Message) and one.__module__ == name
    ]


@pytest.mark.parametrize(("offered", "chosen"), [(1, 1), (2, 2), (9, 2)])
def test_both_sides_know_the_version(offered, chosen):
    ends = speaking(offered)
    assert ends.client.version == ends.server.version == chosen


def grown(value):
    """The value as a later release might send it."""
    if isinstance(value, Message) and not isinstance(value, StrictMessage):
        return [*map(grown, msgspec.structs.astuple(value)), ["new"]]
    if isinstance(value, dict):
        return {key: grown(one) for key, one in value.items()}
    return list(map(grown, value)) if isinstance(value, list | tuple) else value


def test_every_message_can_grow_at_any_depth_but_only_on_the_wire(kinds):
    for kind in kinds:
        if not issubclass(kind, StrictMessage):
            fields = unpack(pack(grown(sample(kind))))
            assert from_wire(kind, fields) == sample(kind)
            with pytest.raises(TideError, match="malformed"):
                convert(kind, fields)


def test_an_unknown_access_limit_is_not_ignored():
    fields = unpack(pack(sample(Accesses)))
    fields[0][0].append("a new limit")
    with pytest.raises(TideError, match="malformed"):
        from_wire(Accesses, fields)


class Inner(Message):
    old: int
    new: Since2[int] = 0


class Outer(Message):
    inner: list[tuple[int, Inner | None]]
    old: int = 0
    new: Since2[int] = 0


def test_version_1_lacks_new_fields_at_any_depth():
    message = Outer([(1, Inner(2)), (3, Inner(4, 5)), (6, None)], new=7)
    assert to_version_1(message) == ([[1, [2]], [3, [4]], [6, None]],)


@pytest.mark.parametrize("version", [1, 2])
def test_a_connection_sends_new_fields_only_in_version_2(version):
    ends = speaking(version)
    ends.ask(KeepAlive(1))
    ends.ask(sample(Heartbeat))
    ends.client.notify(sample(HeartbeatReply))
    first, *others = ends.flow().asked
    assert [bool(one.request.internal_errors) for one in others] == [version == 2] * 2
    ends.server.answer(first.number, Alive(5, cluster_version=4))
    assert ends.flow().outcomes[0][0].cluster_version == (4 if version == 2 else 0)


def test_release_0_3_decodes_every_message_that_it_knows(in_0_3, kinds):
    program = """
import importlib.util
result = []
for module, name, fields in given:
    if importlib.util.find_spec(module):
        if kind := getattr(importlib.import_module(module), name, None):
            convert(kind, fields)  # fails if a new field is not marked Since2
            result.append(name)"""
    sent = [(kind.__module__, kind.__name__, to_version_1(sample(kind))) for kind in kinds]
    assert {"Attributes", "Commit", "Layout", "StartSession"} <= set(in_0_3(program, sent))


def test_release_0_3_decodes_the_changes_of_a_batch(in_0_3):
    program = """
from tidefs.fs.messages.modlog import Reintegrate
result = convert(Reintegrate, given).changes[0].request.inode"""
    change = BatchedChange(Commit.METHOD, list(to_wire(sample(Commit))), 1)
    assert in_0_3(program, to_version_1(Reintegrate(1, 1, [change]))) == sample(Commit).inode


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("error", ERRORS, ids=lambda error: error.code.name)
def test_error_data_arrives_and_survives_wrapping(version, error):
    received = failing(version, error).flow().outcomes[0][0].copy("wrapped")
    assert (received.code, received.data) == (error.code, error.data)


def test_error_data_can_grow_and_the_text_means_nothing():
    ends = speaking(2)
    data = [*ErrorData(token=3), "new"]
    ends.client.received(frame_of(ERROR, ends.ask().number, Code.FENCED, "seen: 9", 0, data))
    assert ends.outcomes[0][0].data == ErrorData(token=3)


@pytest.mark.parametrize("data", [None, 7, "text", ["text"], {"token": 1}])
def test_invalid_error_data_is_malformed(data):
    ends = speaking(2)
    with pytest.raises(TideError, match="malformed"):
        ends.client.received(frame_of(ERROR, ends.ask().number, Code.FENCED, "", 0, data))


def test_release_0_3_finds_the_data_in_the_texts(in_0_3):
    program = f"""
from types import SimpleNamespace as Of
from tidefs.chunkserver.replication import write_chain
from tidefs.client.api.errors import _is_refusal
from tidefs.client.file_io.push import _highest_token_seen
from tidefs.client.servers import chunkserver, retry
fenced, *failed, refused = [TideError(Code(code), text) for _, _, code, text, _ in given]
location = Of(replicas=[Of(server=one) for one in (0x77, *{SERVERS})])
result = [_highest_token_seen(fenced), _is_refusal(refused.detail)]
for one in failed:
    assert write_chain.failed_servers(one) == chunkserver.failed_servers(location, one)
    result.append([*write_chain.failed_servers(one), retry._is_of_full_replica(one)])"""
    headers = [taken(failing(1, error).server)[0].header for error in ERRORS[:4]]
    assert in_0_3(program, headers) == [41, True, [*SERVERS, False], [*SERVERS, True]]


def test_the_texts_of_release_0_3_become_data(in_0_3):
    program = f"""
from tidefs.chunkserver.replication.write_chain import _Write
from tidefs.chunkserver.replication.write_order import WriteOrder
order = WriteOrder()
order.begin(7, 1)
order.take(7, 1, 0, 41)
try:
    order.check_fence(7, 1, 40)
except TideError as error:
    errors = [error]
for code in Code.DEVICE_ERROR, Code.NO_SPACE:
    write = _Write({SERVERS[1]}, None, None, 1, [], failure=TideError(code, "disk"))
    write.failed_at([{SERVERS[0]}], "tcp:a:77: broken")
    errors.append(write._error())
result = [(one.code, one.detail) for one in errors]"""
    ends = speaking(1)
    for code, text in in_0_3(program):
        ends.client.received(frame_of(ERROR, ends.ask().number, code, text, 0))
    assert [error.data for error, _ in ends.outcomes] == [one.data for one in ERRORS[:3]]
