"""Finds and repairs damage to the metadata and the replicas of a running cluster: `tidefs fsck`.

The servers do the verification. This package requests it, waits for repairs, and reports each
finding with its reason and its remedy. Chunks are written, replicated and deleted during the check,
so a suspect chunk is rechecked until it is correct or has been wrong for too long.

Begin with `run.py`, which runs the phases. `state.py` checks the metadata, and `replica_check.py`
the replicas of each chunk.
"""
