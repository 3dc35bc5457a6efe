"""The Python API: lets a program use and administer a cluster without a mount.

`files/` has the file operations, and `connect/` connects them to the cluster that a SOURCE names.
`fsspec/` offers them as the protocol ``tidefs://``. `admin/` is the library ``tidefs.admin``. The
file operations and the administration are each written once, for trio; their blocking forms run the
same code in a thread.

Begin with `connect/connecting.py`, `files/async_file_system.py` and `admin/asynchronous.py`.
"""
