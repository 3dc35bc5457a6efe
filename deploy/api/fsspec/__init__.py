"""The protocol ``tidefs://`` for fsspec, so that libraries built on fsspec need no mount.

The package adapts the Python API (`client/api/`) to the conventions of fsspec, which finds it
by an entry point in setup.cfg. fsspec caches an instance for each thread; the instances of a
process share their connections, so that a thread pool does not multiply the client's caches. Each
volume has its own subdirectory in fsspec's caches, which name a file by its path alone.

Begin with `file_system.py`, then read `files.py` for the file objects and `connections.py` for the
sharing.
"""
