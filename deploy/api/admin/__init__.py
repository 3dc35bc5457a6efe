"""The library ``tidefs.admin``: administration of a cluster from Python."""
