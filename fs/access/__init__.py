"""Decides who may use a cluster, and stores the credentials with which a machine proves it.

A machine enrols with a single-use token, and then holds an identity: a key and a certificate. A
peer without a certificate can only request one. Over the network, a client or a chunkserver may
send only the requests that are listed for it, and a client may use a chunk only with a capability
from a metaserver. A Unix socket needs no identity: the permissions of its directory protect it.

Begin with `guard.py`, which authorises connections and requests, and `rights.py`, which lists the
requests. `identity_files.py` describes the stored credentials.
"""
