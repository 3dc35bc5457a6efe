"""The rules that offline merges and replays of late changes share. Does no I/O.

Both `coda/planner/` and `modlog/` apply a change to a state that its author has not seen.

Begin with `gate.py`, which decides whether a request would give data new readers.
"""
