"""The mounts and servers of a stress test, and the faults that are injected into them."""
