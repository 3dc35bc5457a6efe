"""Tests whether a program's files survive a crash at any moment: `tidefs crash-test`.

The program runs only once, on a mount that records its calls (`client/mount/call_recorder.py`).
From this trace, `model/` computes the distinct states that a crash could leave: all of them, or
else a sample. Each state is then created in a local directory, where the user's check runs.

Begin with `run.py`, which leads from set-up to clean-up. `recording.py` records the run, and
`checking.py` checks the states.
"""
