"""Provides volumes and snapshots to Kubernetes: the CSI driver, `tidefs csi`.

The driver has no store of its own: the names of volumes record what later calls must know, and
their format never changes. The fields of a request are checked before anything is changed. Each
operation of the controller starts from what the cluster has, so a repetition completes one that was
interrupted. Each mount has its own client process, which outlives the driver.

Begin with `driver.py`, which composes the services of each role. `controller.py` creates and
deletes volumes, and `publishing.py` mounts them. The manual is docs/reference/csi.md.
"""
