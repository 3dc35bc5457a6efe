"""Answers the requests of clients and administrators, and runs the leader's background tasks.

Any member answers some requests; only the leader answers the rest. Reads use the applied state, so
they return nothing that is not durable. A mutation is validated before it is logged, and is applied
once: a retry gets the first reply. All work of a leader is cancelled when its term ends.

Begin with `router.py`, and follow a request through `requests.py` to `mutations.py`.
"""
