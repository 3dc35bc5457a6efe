"""Fetches listings, small files and write leases before a program needs them.

A program that walks, reads or removes a tree would otherwise wait for a round trip at each inode.
Prefetching costs bandwidth and memory, and its leases make other clients wait for recalls. So it
begins only when a program shows such a pattern, stops when the program stops, and is limited in
changing directories and on slow links. Only leased files are prefetched.

Begin with `listings.py` for directories and `contents.py` for files. `tree_order.py` predicts which
inodes come next.
"""
