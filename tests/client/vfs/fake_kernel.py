"""Fake kernel caches that record their invalidations."""

from tidefs.fs.limits import KERNEL_ENTRY_TTL_MS


class Leased:
    """Fake kernel caches that record invalidations in order with the requests to the servers."""

    epoch = 0

    def __init__(self, calls):
        self.told = calls
        self.closed = set()
        self.losses = []
        self.bytes = {}

    def may_cache_attributes(self, inode, version):
        return inode not in self.closed

    def pages_version(self, inode):
        return self.bytes.get(inode)

    def note_pages(self, inode, version):
        self.bytes[inode] = version

    def store_pages(self, inode, version, data):
        return False

    def invalidate_pages(self, inode):
        self.told.append(("forget bytes", inode))
        del self.bytes[inode]

    async def wait_pages_invalidated(self, inode):
        assert inode not in self.bytes

    def invalidate_listing(self, directory):
        pass

    def lost(self, inodes, error):
        self.losses.append((*inodes, error.code))

    def name_ttl_ms(self, directory, *, listed=False):
        return 0 if directory in self.closed else KERNEL_ENTRY_TTL_MS

    def has_grown(self, inode):
        pass

    has_new_permissions = has_grown

    def forget(self, inodes):
        self.told.append(("forget", *inodes))

    def forget_all(self, opened):
        self.told.append("forget all")

    def expire_names(self, names):
        self.told += [("doubt", *name) for name in names]

    def changing(self, inodes):
        self.told.append(("changing", *inodes))

    def file_changed(self, inode):
        self.changing((inode,))

    def tracked(self, inodes):
        return [inode for inode in inodes if inode in self.closed or inode in self.bytes]

    def names_changed(self, directory):
        self.told.append(("names changed", directory))
