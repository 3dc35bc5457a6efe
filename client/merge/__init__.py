"""The rules that offline merges and replays of late changes share. Does no I/O.

Both `coda/planner/` and `modlog/` apply a change to a state that its author has not seen.

Begin with `private_directories.py`, which decides whether data would get new readers.
"""
