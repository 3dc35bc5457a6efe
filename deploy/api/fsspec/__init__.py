"""The protocol ``tidefs://`` for fsspec."""
