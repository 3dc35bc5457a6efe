"""The messages of the kernel's FUSE protocol, without their transport. Does no I/O.

    opcodes.py       numbers of requests and notifications, flags
    structures.py    the layouts in <linux/fuse.h>, each compiled once
    negotiation.py   INIT: the features that both sides support
    requests.py      decodes requests; MalformedRequestError
    replies.py       encodes replies
    listing.py       the buffers of readdir
    notify.py       encodes notifications

The names are those of <linux/fuse.h>, version 7.45, without their prefix. All numbers are in native
byte order. The package is stateless: there is one reader, and each message is self-contained.
"""
