"""The memory caches of a mount, which save requests: dentries, attributes, listings and file data.

No call blocks. Replies may arrive out of order, so attributes that are older than the cached ones
are ignored. A dentry or a page of a listing is valid only for the version of its directory at which
it was cached, and the caller must check that version. A block with dirty data is not evicted, and a
buffer that is being sent does not change.

Begin with `attributes.py`, on which the validity of names depends, then read `dentries.py` and
`blocks.py`. `client/vfs/metadata.py` applies each reply to all caches, so that they agree.
"""
