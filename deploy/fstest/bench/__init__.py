"""Measures the speed of the file system of any directory, or compares two: `tidefs bench`.

A *case* is one workload, and yields *rows* of the report. The cases run in rounds, and a time limit
can end a row early. In a comparison the directories take turns, and both do the same work in each
row, because a rate depends on the amount. Wrong data fails the run.

Begin with `cases.py`, which lists the cases, and `rounds.py`, which runs them and divides the time.
The files whose names begin with `of_`, such as `of_data.py`, implement the cases.
"""
