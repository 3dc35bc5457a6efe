"""A short run of the fuzzer; ``python tests/fuzz/run.py --messages 1000000`` is the long one."""

import random

import pytest
from tidefs.client.fuse.protocol.opcodes import Opcode
from tidefs.client.fuse.protocol.requests import DECODERS, MalformedRequestError, decode
from tidefs.tests.fuzz.run import Finding, fuzz
from tidefs.tests.fuzz.samples import BODIES, kernel_message
from tidefs.tests.fuzz.targets import OF_DECODERS, OF_SERVERS, TARGETS


@pytest.mark.full
@pytest.mark.parametrize("name", OF_DECODERS)
def test_damaged_messages_raise_only_the_decoder_error(name):
    figures = fuzz(name, 4000, seed=1)
    assert figures.good > 100, "some go through"
    assert figures.messages - figures.good > 1000


@pytest.mark.full
@pytest.mark.parametrize("name", OF_SERVERS)
def test_damaged_messages_do_not_affect_a_server(name):
    figures = fuzz(name, 150, seed=1)
    assert figures.good > 10, "some go through"
    assert figures.messages - figures.good > 50


def test_a_finding_names_the_message(monkeypatch):
    class Broken:
        def __init__(self, numbers: random.Random) -> None:
            self.last = b"bad"

        async def feed(self) -> bool:
            raise IndexError

    monkeypatch.setitem(TARGETS, "broken", Broken)
    with pytest.raises(Finding, match=b"bad".hex()):
        fuzz("broken", 1, seed=1)


def test_every_request_has_an_example():
    assert set(BODIES) == set(DECODERS)


@pytest.mark.parametrize("opcode", BODIES, ids=lambda opcode: opcode.name)
def test_a_truncated_message_is_refused_or_decoded_within_its_bounds(opcode):
    """The bytes after a message in the buffer belong to another message and must not be read."""
    message = kernel_message(opcode, BODIES[opcode])
    buffer = memoryview(bytearray(b"\xa5" * 4096))
    for length in range(40, len(message) + 1):
        cut = kernel_message(opcode, message[40:length])
        buffer[: len(message)] = message
        buffer[:length] = cut
        try:
            _, arguments = decode(buffer, length)
        except MalformedRequestError:
            assert length < len(message)
        else:
            assert arguments == decode(memoryview(cut), length)[1]


def test_a_message_with_a_wrong_length_is_refused():
    message = kernel_message(Opcode.LOOKUP, b"name\0")
    with pytest.raises(MalformedRequestError, match="declares 45"):
        decode(memoryview(message + b"x"), 46)
