"""Decides whether a recorded history of operations keeps the guarantees of a mode. Does no I/O.

`tidefs stress` and the simulator share these checkers. A checker accepts a result that a local disk
would not give only for a named reason, an *excuse*, which applies to one file, on one mount, in one
period. It records the use of an excuse only if the result would otherwise be a violation.

Begin with `linearizability.py`, which searches for a valid order of the operations.
`shared_register.py` states when an operation may take effect in each mode, and `excused.py` lists
the excuses.
"""
