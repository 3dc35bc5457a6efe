"""``tidefs stress``: workloads on real mounts under faults, checkers, and a report."""
