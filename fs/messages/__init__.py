"""The wire messages: what clients, servers and commands can say to each other, by topic.

A message is a frozen record that is sent as an array of its fields, in order. A request also has a
method number and the type of its reply. Only processes of one protocol version exchange messages
(`fs/rpc/handshake.py`). The package performs no I/O.

Begin with `base.py`, which has these rules. `meta.py` has the requests about files and directories,
and `chunk.py` those about file data.
"""
