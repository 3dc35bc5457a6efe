"""The CSI driver, ``tidefs csi`` (docs/reference/csi.md)."""
