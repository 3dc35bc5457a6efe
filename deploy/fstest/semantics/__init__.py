"""Litmus tests that show, on a real cluster, when one mount sees the changes of another.

An *experiment* is a short program for several mounts, and the built-in ones are text files in
`experiments/`. `tidefs semantics` runs it, and compares the outcome with those that the guarantees
of the mode allow. The sentences of these guarantees appear verbatim in docs/spec/. Each run uses a
directory that is in no cache yet. A mount serves one test at a time, because two tests would change
each other's results.

Begin with `model.py`, which defines a test, its results and the verdict. `guarantees.py` has the
guarantees of each mode, and `run.py` executes a test.
"""
