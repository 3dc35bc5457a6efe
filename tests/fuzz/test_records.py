"""Tests of valid but malicious TLS records, and of slow readers."""

import random
import re
import socket
import struct
from base64 import encodebytes
from collections.abc import Sequence

import pytest
import trio
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA384
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ports.network import Principal
from tidefs.fs.ports.network_real import RealStream
from tidefs.fs.tls import stream as stream_module
from tidefs.fs.tls.certificates import fingerprint, new_authority
from tidefs.fs.tls.stream import TlsStream, _pieces
from tidefs.tests.fuzz.samples import ENCRYPTED, HANDSHAKE, SERVER, keys_and_certificates
from tidefs.tests.fuzz.server import identity


@pytest.fixture
async def ends(tmp_path, monkeypatch):
    """A client and a server after the handshake. The client's keys are in the file ``keys``."""
    monkeypatch.setattr(stream_module, "SOCKET_READ_BYTES", 1024)
    principal = Principal(SERVER.cluster, SERVER.role, SERVER.server)
    credentials = identity(tmp_path, new_authority(SERVER.cluster), principal)
    streams = []
    for connected, is_server in zip(socket.socketpair(), (False, True), strict=True):
        connected.setblocking(False)
        context = credentials.context(is_server=is_server)
        if not is_server:
            context.keylog_filename = str(tmp_path / "keys")
        streams.append(TlsStream(RealStream(connected, "there"), context, is_server=is_server))
    async with trio.open_nursery() as nursery:
        for stream in streams:
            nursery.start_soon(stream.handshake)
    yield streams
    for stream in streams:
        stream.close()


async def test_many_small_records_do_not_keep_a_server_busy(ends):
    client, server = ends
    for _ in range(1000):
        client._tls.write(b"x")
    client._flush()
    buffer, counts = memoryview(bytearray(2000)), []
    while (count := server.receive_nowait(buffer)) is not None:
        counts.append(count)
    assert sum(counts) == 1000
    assert max(counts) < 300, "others have their turn in between"


def key_changes(secret):
    """Records by which a client changes its keys, and asks the server for new ones (RFC 8446,
    sections 4.6.3, 5.2 and 7.1)."""

    def derive(name, length):
        label = f"tls13 {name}".encode()
        info = struct.pack("!HB", length, len(label)) + label + b"\0"
        return HKDFExpand(SHA384(), length, info).derive(secret)

    while True:
        content = bytes((24, 0, 0, 1, 1, HANDSHAKE))
        head = struct.pack("!BHH", ENCRYPTED, 0x0303, len(content) + 16)
        yield head + AESGCM(derive("key", 32)).encrypt(derive("iv", 12), content, head)
        secret = derive("traffic upd", 48)


async def test_a_peer_that_requests_key_updates_must_read_them(ends, tmp_path, monkeypatch):
    monkeypatch.setattr(stream_module, "CONTROL_BACKLOG_MAX_BYTES", 1024)
    client, server = ends
    (secret,) = re.findall("CLIENT_TRAFFIC_SECRET_0 .* (.*)", (tmp_path / "keys").read_text())
    records, buffer = key_changes(bytes.fromhex(secret)), memoryview(bytearray(2000))

    def change_keys():
        client._inner.send_nowait([b"".join(next(records) for _ in range(100))])
        return server.receive_nowait(buffer)

    assert change_keys() is None
    assert client._inner.receive_nowait(buffer) == 2000, "it is answered"
    monkeypatch.setattr(server._inner, "send_nowait", lambda buffers: 0)
    assert change_keys() is None
    with pytest.raises(TideError, match="does not read"):
        change_keys()


class Backlog(Sequence):
    """A long queue of frames, of which only the first few may be accessed."""

    def __len__(self):
        return 1 << 30

    def __getitem__(self, index):
        assert index < 1000, "that is not sent yet"
        return bytes(1000)


async def test_the_cost_of_a_slow_reader_is_bounded_by_what_it_reads(ends):
    _, server = ends
    assert server.send_nowait(Backlog()) < 1_000_000


@pytest.mark.parametrize("seed", range(5))
def test_the_pieces_add_up_to_the_data_to_send(seed, monkeypatch):
    monkeypatch.setattr(stream_module, "ENCRYPTED_AT_ONCE_BYTES", 100)
    chance = random.Random(seed)
    buffers = [chance.randbytes(chance.choice((0, 1, 30, 99, 100, 101, 350))) for _ in range(30)]
    whole = b"".join(buffers)
    for start in (0, 1, 100, len(whole) // 2, len(whole) - 1, len(whole)):
        pieces = list(_pieces(buffers, start))
        assert b"".join(pieces) == whole[start:]
        assert all(len(piece) == 100 for piece in pieces[:-1])


def test_a_certificate_of_an_unknown_version_is_invalid():
    certificate = keys_and_certificates()[0].replace(b"\xa0\3\2\1\2", b"\xa0\3\2\1\x42", 1)
    text = encodebytes(certificate)
    with pytest.raises(TideError) as caught:
        fingerprint(b"-----BEGIN CERTIFICATE-----\n%b-----END CERTIFICATE-----\n" % text)
    assert caught.value.code is Code.INVALID
