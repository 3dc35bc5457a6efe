"""Certificates pass the checks of OpenSSL, also beside those without key identifiers."""

import ssl
from contextlib import suppress
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from tidefs.fs.messages.hello import CHUNKSERVER
from tidefs.fs.ports.network import Principal
from tidefs.fs.tls.certificates import (
    examine,
    issue,
    new_authority,
    new_key,
    private_key,
    public_key_of,
)
from tidefs.fs.tls.network import Credentials

SERVER = Principal("test", CHUNKSERVER, 7)


def without_identifiers(certificate, issuer_key):
    """The certificate as release 0.6 would have made it."""
    parsed = x509.load_pem_x509_certificate(certificate)
    identifiers = x509.SubjectKeyIdentifier, x509.AuthorityKeyIdentifier
    builder = x509.CertificateBuilder(
        parsed.issuer,
        parsed.subject,
        parsed.public_key(),
        parsed.serial_number,
        datetime(2000, 1, 1, tzinfo=UTC),
        parsed.not_valid_after_utc,
        [found for found in parsed.extensions if not isinstance(found.value, identifiers)],
    )
    signed = builder.sign(private_key(issuer_key), hashes.SHA256())
    return signed.public_bytes(serialization.Encoding.PEM)


def peer_after_handshake(directory, authority, certificate, key, flags=0):
    """The certificate that a server has verified. Its client uses the same credentials."""
    (directory / "certificate").write_bytes(certificate)
    (directory / "key").write_bytes(key)
    files = Credentials(f"{directory}/certificate", f"{directory}/key", authority.decode())
    up, down, ends = ssl.MemoryBIO(), ssl.MemoryBIO(), []
    for is_server, pipes in ((False, (down, up)), (True, (up, down))):
        context = files.context(is_server=is_server)
        context.verify_flags |= flags
        ends.append(context.wrap_bio(*pipes, server_side=is_server))
    for end in ends * 2:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return ends[1].getpeercert()


def test_new_certificates_pass_the_strict_checks_from_the_epoch_on(tmp_path):
    authority, key = new_authority("test"), new_key()
    certificate = issue(authority, SERVER, public_key_of(key))
    strict = ssl.VERIFY_X509_STRICT
    peer = peer_after_handshake(tmp_path, authority.certificate, certificate, key, strict)
    assert ssl.cert_time_to_seconds(peer["notBefore"]) == 0


@pytest.mark.parametrize("lacking", ["authority", "holder", "authority and holder"])
def test_certificates_without_identifiers_remain_valid(tmp_path, lacking):
    authority, key = new_authority("test"), new_key()
    if "authority" in lacking:
        authority = authority._replace(certificate=without_identifiers(*authority))
    certificate = issue(authority, SERVER, public_key_of(key))
    if "holder" in lacking:
        certificate = without_identifiers(certificate, authority.key)
    assert peer_after_handshake(tmp_path, authority.certificate, certificate, key)
    assert examine(certificate, [authority.certificate]).issuer == authority.certificate
