"""Files without a mount, through the Python API: fsspec, and ``tidefs ls``, ``cat`` and ``cp``."""
