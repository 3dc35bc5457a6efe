"""Adding, moving, supervising and removing servers and disks."""
