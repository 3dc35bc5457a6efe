"""The two ends of a connection, joined without a socket."""

from tidefs.fs.codec import pack, unpack
from tidefs.fs.messages.chunk import Heartbeat
from tidefs.fs.rpc.connection import Connection
from tidefs.fs.rpc.frames import EMPTY, Frame, FrameReader
from tidefs.fs.rpc.handshake import Identity

SERVER = Identity("sea", "chunkserver", 7, credits=3)
CLIENT = Identity("sea", "client", 0)
BEAT = Heartbeat(total_bytes=10, free_bytes=5)


class Ends:
    """A client and a server; ``flow`` transfers their pending output."""

    def __init__(self, hello=None, identity=SERVER, expected_role=None):
        self.client = Connection(
            "unix:/x", hello=hello or CLIENT.hello(), expected_role=expected_role
        )
        self.server = Connection("unix:/x#1", identity=identity)
        self.asked = []
        self.outcomes = []

    def flow(self, times=4):
        for _ in range(times):
            self.carry(self.client, self.server)
            self.carry(self.server, self.client)
        return self

    def carry(self, sender, receiver):
        for frame in taken(sender):
            asked = receiver.received(frame)
            if asked is not None:
                self.asked.append(asked)

    def ask(self, request=BEAT, *, now_ns=0, timeout_ms=1000, end=None, **more):
        return (end or self.client).request(
            now_ns,
            request,
            lambda outcome, payload: self.outcomes.append((outcome, bytes(payload))),
            timeout_ms=timeout_ms,
            **more,
        )


def taken(connection):
    """Remove and return the frames that are waiting to be sent."""
    data = b"".join(connection.out)
    connection.sent(len(data))
    reader = FrameReader()
    reader.buffer()[: len(data)] = data
    return list(reader.received(len(data)))


def frame_of(*header):
    return Frame(unpack(pack(header)), EMPTY)
