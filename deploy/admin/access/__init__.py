"""Admits machines to a cluster: invitations, identities and the certificate authority.

A cluster requires mutual TLS, so each machine needs an identity that the authority has
signed. A new machine obtains one with an invitation token. Its access record lists the servers that
it may run, and without the authority's key it receives certificates only for those.

Begin with `enrolment.py`, the inviting side, and `joining.py`, the invited side.
`authority_replacement.py` replaces the authority itself.
"""
