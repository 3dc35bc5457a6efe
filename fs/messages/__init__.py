"""The wire messages: what clients, servers and commands can say to each other, by topic.

A message is a frozen record that is sent as an array of its fields, in order. A request also has a
method number and the type of its reply. Processes of different releases must understand each other,
so a release may add fields at the end of a message, each with a default, and a receiver ignores
those that it does not know. The package performs no I/O.

Begin with `base.py`, which has these rules. `meta.py` has the requests about files and directories,
and `chunk.py` those about file data.
"""
