"""Resolves the SOURCE and the token that a program passes to the library."""

import fcntl
import os
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from hashlib import sha256
from pathlib import Path

import trio

from ....fs import local_paths
from ....fs.access.keyring import Keyring, keyring_directory
from ....fs.access.tokens import Token, enrol, parse_token
from ....fs.errors import TideError
from ....fs.ports.real import real_ports
from ...terminal.exits import Exit, Failure
from ..access.joining import check_takes_token, split_token
from .sources import parse_source
from .target import Target

REDEEMED = "token"
"""The file beside an identity that has the SHA-256 of the secret that was exchanged for it."""
LOCK_POLL_MS = 20


async def open_target(source: str | os.PathLike[str], token: str | None = None) -> Target:
    """Resolve a SOURCE, a mount point or ``TOKEN@host:port``. Prints nothing.

    A token is exchanged for an identity in the user's keyring. A token works only once, so a
    repeated call with the same token uses the stored identity.
    """
    text = os.fspath(source) if isinstance(source, os.PathLike) else source
    if not isinstance(text, str) or "\0" in text:
        raise Failure(Exit.USAGE, f"{source!r} is not a source: give host:port or a directory")
    found, text = split_token(text)
    if token is not None:
        if found is not None:
            raise Failure(Exit.USAGE, "the source contains a token: omit the argument `token`")
        found = _parsed(token)
    if found is not None:
        parsed = parse_source(text)
        check_takes_token(parsed)
        await _redeem(found, parsed.addresses)
    return await trio.to_thread.run_sync(Target, text)


def _parsed(token: str) -> Token:
    """Parse a token, with or without its addresses. The error omits the text, which is secret."""
    try:
        return parse_token("".join(str(token).partition("@")[0].split()))
    except TideError:
        raise Failure(
            Exit.USAGE, "the token is not valid: copy all that `tidefs access add` prints"
        ) from None


async def _redeem(token: Token, addresses: Sequence[str]) -> None:
    directory = keyring_directory()
    keyring = Keyring(directory)
    digest = sha256(token.secret).hexdigest().encode()
    async with _locked(directory):
        own = keyring.directory_for(addresses)
        if own and local_paths.exists(own / REDEEMED) and (own / REDEEMED).read_bytes() == digest:
            return
        enrolled = await enrol(real_ports(), addresses, token, keyring)
        (directory / enrolled.cluster / REDEEMED).write_bytes(digest)


@asynccontextmanager
async def _locked(directory: Path) -> AsyncIterator[None]:
    """Lock the keyring, because several threads or processes may start with the same token."""
    os.makedirs(directory, mode=0o700, exist_ok=True)
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        while not _try_lock(descriptor):  # noqa: ASYNC110 - a blocking flock cannot be cancelled
            await trio.sleep(LOCK_POLL_MS / 1000)
        yield
    finally:
        fcntl.flock(descriptor, fcntl.LOCK_UN)  # a forked child may share the lock (flock(2))
        os.close(descriptor)


def _try_lock(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
