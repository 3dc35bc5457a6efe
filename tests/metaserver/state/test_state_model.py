"""The state machine against a model: a tree of dicts that gets the same random operations.

The model implements POSIX as simply as possible. The state must return the same success or error,
and have the same contents after every step.
"""

from .model_machines import BytesMachine, NamesMachine, run


def test_names(new_cluster):
    run(NamesMachine, new_cluster)


def test_bytes(new_cluster):
    run(BytesMachine, new_cluster)
