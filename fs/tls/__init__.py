"""Encrypts and authenticates the connections between machines with TLS 1.3.

The certificates come from the cluster's own authority. A certificate names the cluster and the
process of its holder. It does not expire: the servers check access on each connection, so a wrong
clock cannot lock a machine out. Unix sockets do not use TLS, because the permissions of their
directory control access.

Begin with `network.py`, which adds TLS to the network port, and then `certificates.py`.
"""
