"""The RPC protocol: concurrent requests and replies, in both directions, on one byte stream.

A handshake first decides whether the two processes are compatible. Every frame has a checksum. A
request number is served only once, so a duplicate frame is harmless, and credits bound the requests
in flight. A notice has no reply, and may arrive once, twice or never.

Begin with `connection.py`, which is the protocol without I/O. `peer.py` runs it on a stream, and
`frames.py` has the format on the wire.
"""
