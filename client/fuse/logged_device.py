"""A device that writes one line to the access log for each request that passes through it."""

from collections.abc import Callable
from datetime import datetime
from typing import NamedTuple

from ...fs.codec import Buffer
from ...fs.ports.clock import Clock
from .access_format import AccessFormat
from .device import Device
from .protocol.opcodes import Opcode
from .protocol.replies import NS_PER_S
from .protocol.requests import OPCODE, UNIQUE, MalformedRequestError, decode, decode_header
from .protocol.structures import OUT_HEADER

WITHOUT_REPLY = {Opcode.FORGET, Opcode.BATCH_FORGET, Opcode.INTERRUPT, Opcode.NOTIFY_REPLY}
UNDELIVERED = "UNDELIVERED"
"""The result of a request whose reply did not reach the kernel."""


class AccessSink(NamedTuple):
    """The function that takes the lines, which must not block, and the clock for their times."""

    add: Callable[[str], None]
    clock: Clock


class _Request(NamedTuple):
    opcode: int
    text: str
    began_ns: int


class LoggedDevice(Device):
    """Logs each request when its reply is sent."""

    def __init__(self, descriptor: int, sink: AccessSink, formats: AccessFormat) -> None:
        super().__init__(descriptor)
        self._add, self._clock = sink
        self._formats = formats
        self._unanswered: dict[int, _Request] = {}

    def receive(self, buffers: list[memoryview]) -> int:
        length = super().receive(buffers)
        if length:
            self._received(buffers[0], length)
        return length

    def _received(self, buffer: memoryview, length: int) -> None:
        try:
            header = decode_header(buffer, length)
        except MalformedRequestError:
            return  # the dispatcher reports the error
        try:
            _, arguments = decode(buffer, length)
        except MalformedRequestError:
            arguments = ()
        text = self._formats.request(header, arguments)
        request = _Request(header[OPCODE], text, self._clock.monotonic_ns())
        if request.opcode in WITHOUT_REPLY:
            self._log(request, "OK", request.began_ns)
        else:
            self._unanswered[header[UNIQUE]] = request

    def send(self, reply: bytes | list[Buffer]) -> bool:
        ended_ns = self._clock.monotonic_ns()  # the woken caller may preempt this process
        is_accepted = super().send(reply)
        head = bytes(reply if isinstance(reply, bytes) else reply[0])
        _, _, unique = OUT_HEADER.unpack_from(head)
        if (request := self._unanswered.pop(unique, None)) is not None:
            result = self._formats.result(request.opcode, head) if is_accepted else UNDELIVERED
            self._log(request, result, ended_ns)
        return is_accepted

    def close(self) -> None:
        super().close()
        for request in self._unanswered.values():
            self._log(request, UNDELIVERED, self._clock.monotonic_ns())
        self._unanswered.clear()

    def _log(self, request: _Request, result: str, ended_ns: int) -> None:
        time = datetime.fromtimestamp(self._clock.wall_ns() / NS_PER_S)
        latency_s = (ended_ns - request.began_ns) / NS_PER_S
        self._add(
            f"{time.isoformat(' ', 'microseconds')} {request.text}: {result} <{latency_s:.6f}>\n"
        )
