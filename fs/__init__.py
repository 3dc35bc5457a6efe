"""Code that all parts of TideFS share: values, messages, the RPC protocol, and the ports.

Clients, metaservers and chunkservers must agree on identifiers, errors, limits and encodings, so
these are defined here. Every other package may import this one. Identifiers are never reused, the
limits of the replicated state never change, and a ``TideError`` reports a condition outside the
program, whereas a broken invariant fails an assertion.

Begin with `errors.py` and `limits.py`, then `messages/base.py` for the wire protocol.
"""
