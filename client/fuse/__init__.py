"""The FUSE drivers, which translate between the kernel (or pyfuse3) and the vfs."""
