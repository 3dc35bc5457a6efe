"""The lines of the access log for requests that a mount rarely shows."""

import socket

import pytest
from tidefs.client.fuse.logged_device import (
    ARGUMENTS,
    AccessFormat,
    AccessSink,
    LoggedDevice,
    quoted,
)
from tidefs.client.fuse.protocol import replies
from tidefs.client.fuse.protocol import structures as s
from tidefs.client.fuse.protocol.opcodes import Opcode
from tidefs.client.fuse.protocol.requests import DECODERS
from tidefs.client.fuse.st_ino import st_ino_of
from tidefs.fs.ports.clock import RealClock


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("größe 1".encode(), '"größe 1"'),
        (b'a"b\\n', r'"a\"b\\n"'),
        (b"\n\t\r\x7f\xff", r'"\n\t\x0d\x7f\xff"'),
        ("\u2028\u202e".encode(), r'"\xe2\x80\xa8\xe2\x80\xae"'),
    ],
)
def test_names_stay_text(name, text):
    assert quoted(name) == text


def test_every_request_with_arguments_has_names_for_them():
    without = {Opcode(opcode).name for opcode in DECODERS.keys() - ARGUMENTS.keys()}
    assert without == {"GETATTR", "READLINK", "STATFS", "INIT", "INTERRUPT", "DESTROY", "IOCTL"}


def test_unordered_missing_and_malformed_messages():
    kernel, ours = socket.socketpair(type=socket.SOCK_SEQPACKET)
    lines = []
    sink = AccessSink(lines.append, RealClock())
    device = LoggedDevice(ours.detach(), sink, AccessFormat(9, st_ino_of))
    requests = [
        (Opcode.READ, s.READ_IN.pack(5, 0, 4096, 0, 0, 0)),
        (Opcode.SETATTR, b"short"),
        (Opcode.BATCH_FORGET, s.BATCH_FORGET_IN.pack(2) + s.FORGET_ONE.pack(7, 1) * 2),
        (999, b""),
    ]
    with kernel:
        for unique, (opcode, body) in enumerate(requests, 1):
            length = s.IN_HEADER.size + len(body)
            kernel.send(s.IN_HEADER.pack(length, opcode, unique, 1, 2, 3, 4, 0, 0) + body)
            assert device.receive([memoryview(bytearray(4096))]) == length
        assert device.send(replies.failed(2, 5))
        assert device.send(replies.with_payload(1, b"data"))
        device.close()
    assert [line.partition("] ")[2].partition(" <")[0] for line in lines] == [
        "batch_forget (inode=9,inodes=2): OK",
        "setattr (inode=9): EIO",
        "read (inode=9,fh=5,offset=0,size=4096): OK (bytes=4)",
        "opcode_999 (inode=9): UNDELIVERED",
    ]
