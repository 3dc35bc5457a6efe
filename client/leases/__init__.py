"""The client's side of the lease protocol. Does no I/O.

Begin with `table.py`, which has the leases that the client holds. `recall_phases.py` has the steps
of answering a recall, and `turns.py` decides how long the answer is deferred.
"""
