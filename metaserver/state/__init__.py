"""The replicated state machine: the metadata, and the rules by which log entries change it.

It is pure and deterministic: members that have applied the same entries have identical states, byte
for byte. An entry holds all that the leader has decided, such as the time, and only a new cluster
version can change the rules. An invalid entry is answered with an error: an exception would stop
every member.

Begin with `machine.py`, which applies an entry. `keys.py` has the schema of the key-value store,
and `earlier/` reads the snapshots and the trash that old clusters have left. This package knows one
cluster version: `metaserver/upgrade/` replays the entries of the older ones.
"""
