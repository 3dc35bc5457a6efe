"""The Python API: lets a program use and administer a cluster without a mount.

`connect/` connects the file operations of `client/api/` to the cluster that a SOURCE names.
`fsspec/` offers them as the protocol ``tidefs://``. `admin/` is the library ``tidefs.admin``. The
file operations and the administration are each written once, for trio; their blocking forms run the
same code in a thread.

Begin with `connect/connecting.py` and `admin/asynchronous.py`.
"""
