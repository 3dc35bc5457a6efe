"""The Python API without FUSE: paths, permissions and file objects on top of the vfs."""
