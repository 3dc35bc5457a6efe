"""The constants of a cache directory that the file cache and the offline log share. Pure."""

LOCAL_VERSIONS = 1 << 48
"""Data versions above this value denote local-only data."""

QUARANTINE = "aside"
"""The quarantine directory, for files that the user should examine."""
