"""The workloads, timing and report of `tidefs bench`."""
