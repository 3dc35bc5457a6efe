"""The tables that present the state's key-value store as inodes, names, chunks and other records.

The tables keep derived records in step with the inodes and names: back references, directory sizes
and usage. Inode numbers and chunk handles are never reused. A truncation detaches the chunks of a
long file, and later entries delete them, so that no slow entry stalls all members.

Begin with `catalog.py`, which lists the tables, and then `inodes.py` and `dentries.py`.
"""
