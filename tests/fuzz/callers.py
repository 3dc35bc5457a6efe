"""Fuzz targets that send data to a server, before and after the TLS handshake."""

import random

import trio
from tidefs.fs.limits import CALL_TIMEOUT_MS, HELLO_TIMEOUT_MS
from tidefs.fs.rpc.connection import HELLO
from tidefs.fs.rpc.frames import encode
from tidefs.tests.fuzz.mutate import Mutator, as_client_hello, next_frame
from tidefs.tests.fuzz.samples import CLIENT, ENCRYPTED, frames, greetings, tls_record
from tidefs.tests.fuzz.server import Caller, Server

HELLO_FRAME = b"".join(encode((HELLO, CLIENT.hello())))


class Greetings:
    """fs/tls: the first bytes on a connection."""

    def __init__(self, numbers: random.Random) -> None:
        self._numbers = numbers
        self._mutator = Mutator(greetings(), numbers)
        self._server = Server()
        self.last = b""

    async def feed(self) -> bool:
        """Send one message; return whether the server answered with a TLS handshake."""
        await self._server.start()
        self.last = message = self._next()
        caller = await self._server.reach()
        await caller.send(message)
        timeout = self._numbers.choice(("none", "some", "some", "some", "endless"))
        if timeout != "none":
            await self._server.check()
        answer = caller.receive()
        if timeout == "endless":
            await trio.sleep(HELLO_TIMEOUT_MS / 1000)
            await self._server.check()
            caller.receive()
            assert not caller.is_open, "the server waits for ever"
        caller.close()
        await self._server.check()
        await self._server.check_forgotten()
        return answer.startswith(b"\x16")

    def _next(self) -> bytes:
        message = self._mutator.next()
        return as_client_hello(message) if self._numbers.random() < 0.3 else message


class SecuredFrames:
    """fs/tls, fs/access and fs/rpc: frames after the TLS handshake."""

    def __init__(self, numbers: random.Random, *, has_access: bool) -> None:
        self._numbers = numbers
        self._mutator = Mutator(frames(), numbers)
        self._has_access = has_access
        self._server = Server()
        self._caller: Caller | None = None
        self.last = b""

    async def feed(self) -> bool:
        """Send one frame; return whether the server kept the connection open."""
        await self._server.start()
        numbers, self.last = self._numbers, next_frame(self._mutator, self._numbers)
        if self._caller is None:
            self._caller = await self._server.handshake(has_access=self._has_access)
            if numbers.random() < 0.9:
                await self._caller.send(HELLO_FRAME)
        caller = self._caller
        await caller.send(self.last)
        await self._server.check()
        caller.receive()
        good = caller.is_open
        if not good or numbers.random() < 0.1:
            if good and numbers.random() < 0.8:
                await self._end(caller)
            caller.close()
            self._caller = None
            await self._server.check()
            await self._server.check_forgotten()
        return good

    async def _end(self, caller: Caller) -> None:
        """Give the server a reason to close the connection, in the middle of anything."""
        if not self._has_access and self._numbers.random() < 0.3:
            await trio.sleep(CALL_TIMEOUT_MS / 1000)
        elif self._numbers.random() < 0.5:
            await caller.send(HELLO_FRAME)
            caller.end_tls()
        else:
            await caller.below.send(tls_record(ENCRYPTED, self._numbers.randbytes(50)))
        await self._server.check()
        caller.below.receive()
        assert not caller.below.is_open, "the server keeps the connection"
