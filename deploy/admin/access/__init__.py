"""Invitations, identities and the certificate authority."""
