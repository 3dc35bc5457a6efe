"""Checks that the guarantees of a mode hold on real mounts under faults: `tidefs stress`.

A test is a sequence of rounds. Each applies load and faults, repairs the faults, checks the results
and removes its files. Only counts outlive a round, so memory does not grow with the duration. The
workloads run in processes of their own, so that a blocked mount cannot block the command. A fault
is logged before it takes effect, so an operation that it affects always finds it in the log.

Begin with `rounds.py`. `faults.py` has the kinds of fault, and `workloads/base.py` states what a
workload implements.
"""
