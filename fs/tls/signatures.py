"""Parses the key and the issuer of a certificate, and creates and verifies signatures."""

import re
from collections.abc import Sequence
from functools import lru_cache
from hashlib import sha256
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from ..codec import pack
from ..errors import Code, TideError
from ..messages.authority import KEY_ID_BYTES
from ..ports.network import Principal
from .certificates import principal_in, private_key

_PEM = re.compile(rb"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", re.DOTALL)
_MALFORMED = (
    ValueError,
    TypeError,
    UnsupportedAlgorithm,
    x509.InvalidVersion,
    x509.DuplicateExtension,
    x509.ExtensionNotFound,
    x509.UnsupportedGeneralNameType,
)


class ParsedCertificate(NamedTuple):
    """The certificate of a process. ``public_key``: in PEM. ``issuer``: the certificate of the
    authority that signed it; empty: none of those that were considered."""

    principal: Principal
    public_key: bytes
    issuer: bytes

    @property
    def key(self) -> bytes:
        """The key id."""
        return key_id(self.principal, self.public_key)


def key_id(principal: Principal, public_key: bytes) -> bytes:
    """A digest of a public key in PEM and its holder: no key is valid under another name."""
    return sha256(pack((principal.role, principal.number, public_key))).digest()[:KEY_ID_BYTES]


def certificates_in(text: bytes) -> list[bytes]:
    """The certificates in a PEM file, in order."""
    return [found + b"\n" for found in _PEM.findall(text)]


def examine(certificate: bytes, authorities: Sequence[bytes]) -> ParsedCertificate:
    """Parse a certificate in PEM. Raises INVALID unless it belongs to a TideFS process."""
    try:
        parsed = x509.load_pem_x509_certificate(certificate)
        names = parsed.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        principal = principal_in(names.get_values_for_type(x509.UniformResourceIdentifier))
        public = parsed.public_key()
    except _MALFORMED:
        principal = None
    if principal is None or not all(0 <= one < 1 << 64 for one in principal[2:]):
        raise TideError(Code.INVALID, "that is not the certificate of a TideFS process")
    issuer = next((one for one in reversed(authorities) if _has_issued(one, parsed)), b"")
    spki = serialization.PublicFormat.SubjectPublicKeyInfo
    return ParsedCertificate(
        principal, public.public_bytes(serialization.Encoding.PEM, spki), issuer
    )


def holder_of(certificate: bytes) -> Principal | None:
    """Return the identity in a PEM certificate, or None if it is not a TideFS certificate."""
    try:
        return examine(certificate, ()).principal
    except TideError:
        return None


def _has_issued(authority: bytes, certificate: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(_parsed(authority))
    except (InvalidSignature, *_MALFORMED):
        return False
    return True


@lru_cache(maxsize=32)
def _parsed(certificate: bytes) -> x509.Certificate:
    return x509.load_pem_x509_certificate(certificate)


def sign(key: bytes, statement: bytes) -> bytes:
    """Sign a statement with a private key in PEM."""
    return private_key(key).sign(statement, ec.ECDSA(hashes.SHA256()))


def has_signed(certificate: bytes, statement: bytes, signature: bytes) -> bool:
    """Whether the holder of a certificate in PEM made a signature."""
    try:
        public = x509.load_pem_x509_certificate(certificate).public_key()
        if not isinstance(public, ec.EllipticCurvePublicKey):
            return False
        public.verify(signature, statement, ec.ECDSA(hashes.SHA256()))
    except (InvalidSignature, *_MALFORMED):
        return False
    return True


def is_key_of(certificate: bytes, key: bytes) -> bool:
    """Whether a private key belongs to a certificate, both in PEM."""
    try:
        return _parsed(certificate).public_key() == private_key(key).public_key()
    except _MALFORMED:
        return False
