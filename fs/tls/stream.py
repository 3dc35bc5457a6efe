"""A stream under TLS, on any other stream. Nothing is encrypted here: OpenSSL does that in memory
(``ssl.MemoryBIO``), and the bytes go through the network port."""

from __future__ import annotations

import ssl
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any

import trio

from ..codec import Buffer
from ..errors import Code, TideError
from ..limits import KIB
from ..ports.network import STRANGER, Speaker, Stream
from .certificates import speaker_in

ENCRYPTED_AT_ONCE_BYTES = 256 * KIB
TAKEN_AT_ONCE_BYTES = 64 * KIB
TAKEN_PER_CALL_MAX = 4
"""How often one call takes what has arrived: it may be little in many small records, or nothing but
new keys, and other connections wait for as long as that is decrypted."""
ANSWERS_MAX_BYTES = 64 * KIB
"""How much OpenSSL may have to say by itself to who does not read it."""

_REMEDY = "check the address, or get a new token by `tidefs access add`"

PLAIN_START = b"TIDE"
"""How a connection without TLS begins (`fs/rpc/frames.py`)."""


class PlainError(TideError):
    """The other side speaks without TLS."""


class UntrustedError(TideError):
    """No trusted authority has signed the certificate of the other side."""


class TlsStream:
    """One connection. ``shake_hands`` must have returned before it is used."""

    def __init__(self, inner: Stream, context: ssl.SSLContext, *, is_server: bool) -> None:
        self.speaker: Speaker | None = STRANGER
        self._inner = inner
        self._is_server = is_server
        self._arrived = ssl.MemoryBIO()
        self._leaving = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._arrived, self._leaving, server_side=is_server)
        self._scratch = memoryview(bytearray(TAKEN_AT_ONCE_BYTES))
        self._unsent = memoryview(b"")
        self._owed = 0
        """Bytes that are encrypted, and not yet accepted by the network: the caller still has
        them."""
        self._has_more = False
        self._has_begun = False

    @property
    def remote(self) -> str:
        return self._inner.remote

    async def shake_hands(self) -> None:
        """Agree on keys, and find out who the other side is. DISCONNECTED: why that failed."""
        while True:
            try:
                self._tls.do_handshake()
                is_done = True
            except ssl.SSLWantReadError:
                is_done = False
            except ssl.SSLError as error:
                self._flush()  # the other side is told
                raise self._failed(error) from None
            while not self._flush():
                await self._inner.wait_writable()
            if is_done:
                break
            while not self._take():
                await self._inner.wait_readable()
        found: Any = self._tls.getpeercert() or {}
        names = found.get("subjectAltName", ())
        uris = [value for kind, value in names if kind == "URI"]
        self.speaker = speaker_in(uris) or STRANGER

    def certificate(self) -> bytes:
        """That of the other side in PEM, even if it was not verified; empty: it has none."""
        found = self._tls.getpeercert(binary_form=True)
        return ssl.DER_cert_to_PEM_cert(found).encode() if found else b""

    def receive_nowait(self, buffer: memoryview) -> int | None:
        count, taken, has_ended = 0, 0, False
        while count < len(buffer) and not has_ended:
            try:
                got = self._tls.read(len(buffer) - count, buffer[count:])
            except ssl.SSLWantReadError:
                if taken == TAKEN_PER_CALL_MAX or not self._take():
                    break
                taken += 1
                continue
            except (ssl.SSLZeroReturnError, ssl.SSLEOFError):
                has_ended = True
                continue
            except ssl.SSLError as error:
                raise self._failed(error) from None
            count += int(got)
            has_ended = not got
        self._has_more = has_ended or count == len(buffer)
        self._answer()
        return 0 if has_ended and not count else count or None

    async def wait_readable(self, read: Callable[[], bool] | None = None) -> None:
        if self._has_more:  # in memory, or the end; nothing more may arrive
            await trio.lowlevel.checkpoint()
        elif read is None:
            await self._inner.wait_readable()
        else:
            await self._inner.wait_readable(lambda: read() and not self._has_more)

    def send_nowait(self, buffers: Sequence[Buffer]) -> int:
        if not self._flush():
            return 0
        accepted, self._owed = self._owed, 0
        for piece in _pieces(buffers, accepted):
            try:
                self._tls.write(piece)
            except ssl.SSLError as error:  # it has heard that the other side has ended
                raise self._failed(error) from None
            if not self._flush():
                self._owed = len(piece)
                break
            accepted += len(piece)
        return accepted

    async def wait_writable(self) -> None:
        await self._inner.wait_writable()

    def close(self) -> None:
        self._inner.close()

    # --- what OpenSSL reads and writes

    def _take(self) -> bool:
        """Give it what has arrived, or the end; False: nothing has."""
        count = self._inner.receive_nowait(self._scratch)
        if count is None:
            return False
        if not count:
            self._arrived.write_eof()
            return True
        if not self._has_begun:
            self._has_begun = True
            self._check_start(bytes(self._scratch[:count]))
        self._arrived.write(self._scratch[:count])
        return True

    def _check_start(self, start: bytes) -> None:
        if start.startswith(PLAIN_START):
            raise PlainError(Code.DISCONNECTED, f"{self.remote} speaks without TLS")

    def _flush(self) -> bool:
        """Send what it has written; whether the network has taken all of it."""
        while self._unsent or self._leaving.pending:
            if not self._unsent:
                self._unsent = memoryview(self._leaving.read())
            count = self._inner.send_nowait([self._unsent])
            if not count:
                return False
            self._unsent = self._unsent[count:]
        return True

    def _answer(self) -> None:
        """Send what OpenSSL has to say by itself: who changes his keys may ask for new ones."""
        if self._leaving.pending:
            with suppress(TideError):  # what was sent before the connection broke is still read
                self._flush()
            if self._leaving.pending > ANSWERS_MAX_BYTES:
                raise TideError(Code.DISCONNECTED, f"{self.remote} changes keys and does not read")

    def _failed(self, error: ssl.SSLError) -> TideError:
        reason = (error.reason or str(error)).replace("_", " ").lower()
        if isinstance(error, ssl.SSLEOFError):
            reason = "the other side has closed the connection"
        elif isinstance(error, ssl.SSLCertVerificationError):
            reason = f"it is not of this cluster ({error.verify_message}); {_REMEDY}"
            return UntrustedError(Code.DISCONNECTED, f"no TLS with {self.remote}: {reason}")
        elif "unknown ca" in reason:
            reason = f"the identity of this machine is not of that cluster; {_REMEDY}"
        return TideError(Code.DISCONNECTED, f"no TLS with {self.remote}: {reason}")


def _pieces(buffers: Sequence[Buffer], start: int) -> Iterator[Buffer]:
    """The bytes from ``start`` on, as many at a time as are encrypted at once. All others are left
    alone: they may be many, and wait for a slow reader."""
    piece: list[Buffer] = []
    space = ENCRYPTED_AT_ONCE_BYTES
    for buffer in buffers:
        rest = memoryview(buffer)[start:]
        start = max(0, start - len(buffer))
        while rest:
            piece.append(rest[:space])
            rest = rest[space:]
            space -= len(piece[-1])
            if not space:
                yield piece[0] if len(piece) == 1 else b"".join(piece)
                piece, space = [], ENCRYPTED_AT_ONCE_BYTES
    if piece:
        yield piece[0] if len(piece) == 1 else b"".join(piece)
