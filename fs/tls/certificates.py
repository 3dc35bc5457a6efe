"""The certificate authority of a cluster, and the certificates that it issues (RFC 5280).

A certificate identifies its holder's cluster and process in a URI. It does not expire: the servers
check access on each connection, by their own clock. A wrong clock on another machine therefore
cannot lock that machine out.
"""

from datetime import UTC, datetime
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from ..errors import Code, TideError
from ..ports.network import Principal

SCHEME = "tidefs://"
_SINCE = datetime(2000, 1, 1, tzinfo=UTC)
_UNTIL = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)  # "no well-defined expiration date"


class Authority(NamedTuple):
    """The certificate and key of a cluster's authority, in PEM. The key can enrol any machine."""

    certificate: bytes
    key: bytes


def new_key() -> bytes:
    """Generate a private key, in PEM."""
    return ec.generate_private_key(ec.SECP256R1()).private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )


def public_key_of(key: bytes) -> bytes:
    """The public key that belongs to a private one, both in PEM."""
    return (
        private_key(key)
        .public_key()
        .public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    )


def new_authority(cluster: str) -> Authority:
    """Create a certificate authority for a cluster."""
    key = new_key()
    private = private_key(key)
    name = _named(f"TideFS cluster {cluster}"[:64])
    usage = x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=True,
        crl_sign=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    certificate = (
        _of(name, name, private.public_key())
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(usage, critical=True)
        .sign(private, hashes.SHA256())
    )
    return Authority(certificate.public_bytes(serialization.Encoding.PEM), key)


def check_public_key(public_key: bytes) -> ec.EllipticCurvePublicKey:
    """Parse a public key in PEM. Raises INVALID unless it is an elliptic-curve key."""
    try:
        public = serialization.load_pem_public_key(public_key)
    except (ValueError, UnsupportedAlgorithm):
        public = None
    if not isinstance(public, ec.EllipticCurvePublicKey):
        raise TideError(Code.INVALID, "that is not the public key of an elliptic curve")
    return public


def issue(authority: Authority, principal: Principal, public_key: bytes) -> bytes:
    """Issue a certificate, in PEM, for the holder of a key. Raises INVALID for an invalid key."""
    public = check_public_key(public_key)
    issuer = x509.load_pem_x509_certificate(authority.certificate).subject
    uri = x509.UniformResourceIdentifier(uri_of(principal))
    certificate = (
        _of(_named(f"TideFS {principal.role}"), issuer, public)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.SubjectAlternativeName([uri]), critical=False)
        .sign(private_key(authority.key), hashes.SHA256())
    )
    return certificate.public_bytes(serialization.Encoding.PEM)


def uri_of(principal: Principal) -> str:
    """Return the URI that identifies the holder in a certificate."""
    machine = f".{principal.machine:016x}" if principal.machine else ""
    return f"{SCHEME}{principal.cluster}/{principal.role}/{principal.number:016x}{machine}"


def principal_in(uris: list[str]) -> Principal | None:
    """Return the identity in a certificate's URIs, or None if none is a TideFS URI."""
    for uri in uris:
        parts = uri.removeprefix(SCHEME).rsplit("/", 2)
        if uri.startswith(SCHEME) and len(parts) == 3:
            cluster, role, numbers = parts
            return Principal(cluster, role, *(int(number, 16) for number in numbers.split(".")))
    return None


def fingerprint(certificate: bytes) -> bytes:
    """Return the SHA-256 of a certificate in PEM. Raises INVALID for any other input."""
    try:
        return x509.load_pem_x509_certificate(certificate).fingerprint(hashes.SHA256())
    except (ValueError, x509.InvalidVersion):
        raise TideError(Code.INVALID, "that is not a certificate") from None


def private_key(key: bytes) -> ec.EllipticCurvePrivateKey:
    """Parse a private key in PEM. Raises ValueError if it is damaged."""
    found = serialization.load_pem_private_key(key, password=None)
    if not isinstance(found, ec.EllipticCurvePrivateKey):
        raise ValueError("not the key of an elliptic curve")
    return found


def _named(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])


def _of(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(_SINCE)
        .not_valid_after(_UNTIL)
    )
