"""Which tests ``make test`` runs, and which only ``make test-full``.

The tier follows from what a test uses, so a new test that starts a cluster of its own does not
lengthen ``make test`` unless it is marked ``smoke``.
"""

OWN_CLUSTER = "stage"
"""The fixture behind each cluster that one test starts for itself."""


def is_full_only(item):
    """Whether ``make test`` leaves a test out."""
    if item.get_closest_marker("smoke"):
        return False
    parameters = item.callspec.params.values() if hasattr(item, "callspec") else ()
    return (
        item.get_closest_marker("slow") is not None
        or OWN_CLUSTER in item.fixturenames
        or any(isinstance(value, str) and value == "pyfuse3" for value in parameters)
    )
