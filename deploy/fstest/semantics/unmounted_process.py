"""A client as a process of its own, which takes its calls from a socket instead of the kernel.

The arguments are SOURCE and mount options. The caches, the session and the control socket are those
of a mount. Both sockets are in the working directory, which only its owner can enter. The process
prints the inode of its root when it is ready, and SIGTERM ends it as an unmount would.
"""

import os
import signal
import sys
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import msgspec
import trio

from ....client.mount.clients import Clients
from ....client.mount.control import Control
from ....client.mount.dead_sessions import end_sessions, sessions_of
from ....client.mount.request import MountRequest
from ....client.mount.status_file import Sessions
from ....client.options import parse_options
from ....fs.access.keyring import Keyring, client_network, keyring_directory
from ....fs.errors import TideError
from ....fs.ids import ROOT
from ....fs.ports import Ports
from ....fs.ports.cache_files_real import RealCacheFiles
from ....fs.ports.disk_real import RealDisk
from ....fs.ports.real import real_ports
from ....fs.process.process import set_up_diagnostics, start_flight_recorder, tune_memory
from ...admin.leader.target import Target
from ...admin.tasks import background
from ...terminal.exits import Failure, failure_of
from .unmounted import CALLS_SOCKET, CONTROL_SOCKET, Reply, VfsCall, short_path
from .vfs_calls import VfsCalls

SESSIONS = Path("sessions")
"""The file from which the successor of a killed process learns its sessions."""


def _request(source: str, words: list[str]) -> MountRequest:
    """The mount point only names the cache directory."""
    target = Target(source)
    return MountRequest(
        target.metaserver_addresses(),
        os.path.abspath("unmounted"),
        target.name,
        parse_options(words),
        root=Keyring(keyring_directory()).limits(target.addresses).volume or ROOT,
        identity=target.connection_settings.identity,
    )


async def _run(request: MountRequest) -> None:
    options = request.options
    plain = real_ports()
    start_flight_recorder(plain.clock)
    ports = plain._replace(network=client_network(plain, request.identity))

    def ports_in(directory: str) -> Ports:
        return ports._replace(disk=RealDisk(directory))

    cache_files = None
    if options.disk_cache:
        cache_files = RealCacheFiles(options.disk_cache, options.disk_cache_bytes)
    with ExitStack() as closing:
        async with background() as nursery:
            network_of = partial(client_network, plain)
            clients = Clients(
                request, ports_in, nursery, closing, cache_files, network_of, lambda member: None
            )
            if clients.disk_cache is not None:
                await clients.disk_cache.start(nursery)
            await clients.open(options.mode)
            await _replace_sessions(clients)
            await _serve(clients, request, ports)
            await clients.close()


async def _replace_sessions(clients: Clients) -> None:
    """End the sessions of a killed predecessor, as a new mount does, and record the own ones."""
    client = clients.own
    if client.disconnection is None:
        with suppress(FileNotFoundError):
            dead = msgspec.json.decode(await trio.Path(SESSIONS).read_bytes(), type=Sessions)
            clients.nursery.start_soon(end_sessions, client.meta, dead)
        if sessions := await sessions_of([client.meta]):
            await trio.Path(SESSIONS).write_bytes(msgspec.json.encode(sessions))


async def _serve(clients: Clients, request: MountRequest, ports: Ports) -> None:
    """Answer calls until SIGTERM."""
    control = Control(clients, request.root, request.offline_directory)
    with (
        trio.open_signal_receiver(signal.SIGTERM) as signals,
        trio.socket.socket(trio.socket.AF_UNIX) as listening,
        short_path(Path(), CONTROL_SOCKET) as control_path,
    ):
        await trio.Path(CALLS_SOCKET).unlink(missing_ok=True)
        await listening.bind(CALLS_SOCKET)
        listening.listen()
        async with background() as nursery:
            await nursery.start(control.serve, ports, control_path)
            answer = partial(_answer, VfsCalls(clients.own.vfs))
            nursery.start_soon(trio.serve_listeners, answer, [trio.SocketListener(listening)])
            os.write(sys.stdout.fileno(), b"%d\n" % request.root)
            await anext(signals)


async def _answer(calls: VfsCalls, stream: trio.SocketStream) -> None:
    """Each connection has one call."""
    with suppress(trio.BrokenResourceError):
        call = msgspec.msgpack.decode(b"".join([part async for part in stream]), type=VfsCall)
        try:
            reply = Reply(await getattr(calls, call.name)(*call.arguments))
        except TideError as error:
            reply = Reply(None, error.errno)
        await stream.send_all(msgspec.msgpack.encode(reply))


def main() -> None:
    """Run the client. The last line of the log has the reason for a failure."""
    source, *words = sys.argv[1:]
    set_up_diagnostics()
    tune_memory()
    try:
        trio.run(_run, _request(source, words))
    except (Failure, TideError) as error:
        failure = failure_of(error)
        failure.show()
        sys.exit(failure.exit_code)


if __name__ == "__main__":
    main()
