"""The workloads of a stress test. Each one makes calls on mounts and checks their results.

In each round, a workload has a process of its own, with one thread for each worker. Every call on a
mount belongs in `Worker.operation`; the worker records it, and recognises the effects of faults. A
workload creates its initial files before the first fault. It checks its history and the final state
once all faults are repaired and all mounts have reintegrated their changes.

Begin with `base.py`, which states what a workload implements, and `catalogue.py`, which lists the
workloads. `appends.py` is a short example.
"""
