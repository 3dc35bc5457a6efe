"""Serves and sends CSI calls over Unix sockets.

A service is an object with one method for each call that it implements. The method
``create_volume(request, wait_s)`` answers CreateVolume, and returns within ``wait_s`` seconds.
"""

import logging
import os
import re
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

import grpc

from ....fs import local_paths
from ...terminal.exits import Exit, Failure
from . import spec
from .errors import CallError, call_error

log = logging.getLogger(__name__)

THREADS_MAX = 256
"""Calls that wait for an unreachable cluster must leave a thread for Probe."""
WAIT_MAX_S = 120.0
WAIT_SHARE = 0.9
"""The share of the caller's remaining time for which a call waits; the rest is for the reply."""
STOP_GRACE_S = 5.0
MESSAGE_MAX_CHARACTERS = 600
"""A status message is a header of at most 8 KiB, in which a character takes up to 12 bytes."""
SOCKET_PATH_MAX_BYTES = 107  # unix(7)
_CHANGES = re.compile("Create|Delete|Expand|Publish|Unpublish")
_SUBJECTS = ("name", "volume_id", "snapshot_id", "source_volume_id", "target_path", "volume_path")
"""The fields that the log shows. Secrets and mount flags are confidential (CSI specification)."""


@contextmanager
def serving(path: Path, *services: object) -> Iterator[None]:
    """Answer calls on the socket ``path`` during the block. Other calls are UNIMPLEMENTED."""
    _check_free(path)
    server = grpc.server(ThreadPoolExecutor(THREADS_MAX))
    for name, method in spec.METHODS.items():
        for service in services:
            if function := getattr(service, re.sub(r"\B(?=[A-Z])", "_", name).lower(), None):
                handler: grpc.RpcMethodHandler[Any, Any] = grpc.unary_unary_rpc_method_handler(
                    partial(_answer, name, function),
                    getattr(spec, method.input_type.name).FromString,
                    getattr(spec, method.output_type.name).SerializeToString,
                )
                group = method.containing_service.full_name
                server.add_generic_rpc_handlers(
                    [grpc.method_handlers_generic_handler(group, {name: handler})]
                )
    try:
        server.add_insecure_port(_address(path))
    except RuntimeError:
        raise Failure(
            Exit.CONFIG, f"cannot listen on {path}: its directory must exist and be writable"
        ) from None
    server.start()
    try:
        yield
    finally:
        server.stop(STOP_GRACE_S).wait()


def call(path: Path, name: str, request: Any, timeout_s: float | None) -> Any:
    """Send one call on a new connection, and return the reply. Raises CallError."""
    method = spec.METHODS[name]
    # A shared subchannel would remember a failed connection, and delay the next attempt.
    options = [("grpc.use_local_subchannel_pool", 1)]
    with grpc.insecure_channel(_address(path), options) as channel:
        send: Callable[..., Any] = channel.unary_unary(
            f"/{method.containing_service.full_name}/{name}",
            type(request).SerializeToString,
            getattr(spec, method.output_type.name).FromString,
        )
        try:
            return send(request, timeout=timeout_s)
        except grpc.RpcError as error:
            raise CallError(error.code(), error.details() or "") from None


def _address(path: Path) -> str:
    return "unix:" + quote(os.fsencode(path))


def _check_free(path: Path) -> None:
    """gRPC replaces an existing socket, even if another process listens on it."""
    if len(bytes(path)) > SOCKET_PATH_MAX_BYTES:
        raise Failure(
            Exit.USAGE,
            f"{path} is too long for a socket: use at most {SOCKET_PATH_MAX_BYTES} bytes",
        )
    with socket.socket(socket.AF_UNIX) as probe:
        if probe.connect_ex(bytes(path)) == 0:
            raise Failure(
                Exit.BUSY, f"another process listens on {path}: stop it, or use another endpoint"
            )
    if local_paths.exists(path, follow_symlinks=False) and not local_paths.is_socket(path):
        raise Failure(Exit.CONFIG, f"{path} exists and is not a socket: use another endpoint")


def _answer(
    name: str, function: Callable[[Any, float], Any], request: Any, context: grpc.ServicerContext
) -> Any:
    subjects = [repr(value) for field in _SUBJECTS if (value := getattr(request, field, ""))]
    described = " ".join([name, *subjects])
    try:
        reply = function(request, min(WAIT_MAX_S, context.time_remaining() * WAIT_SHARE))
    except Exception as error:
        failure = call_error(error)
        log.warning("%s: %s: %s", described, failure.code.name, failure.message)
        text = failure.message.encode(errors="backslashreplace").decode()
        context.abort(failure.code, text[:MESSAGE_MAX_CHARACTERS])
    log.log(logging.INFO if _CHANGES.search(name) else logging.DEBUG, "%s: OK", described)
    return reply
