"""Delta transfers: send and fetch only the parts of a file that the other side lacks.

The file cache transfers whole files, although a new version often differs little from an earlier
one. So the package guesses a *basis*, the file from which the version probably derives, and
compares the fingerprints of their segments. A wrong guess costs time or bandwidth, never
correctness. If a remote read of the comparison fails, the whole file is transferred instead.

Begin with `send.py` and `receive.py`, the two directions. `matching.py` finds the common segments.
"""
