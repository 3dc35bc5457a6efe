"""The Python API: files, fsspec and administration."""
