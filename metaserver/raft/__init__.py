"""Raft consensus: makes the metaservers agree on one log, despite crashes and lost messages.

The package is sans-IO. Its inputs are ``tick``, ``step`` and ``propose``, each with the current
time. Its output is a ``Ready``: what to persist, send and apply. The driver must keep the order of
those steps, so that no message asserts something that is not durable. The core works with indexes
and terms, and never reads the log.

Begin with `contract.py`, the interface to the driver, and then `core.py`.
"""
