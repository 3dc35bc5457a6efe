"""Starts ``python -m tidefs.deploy`` by a fork of a process that has imported TideFS.

Most commands, servers and mounts of a test would spend most of their CPU time in imports.
``start`` replaces ``subprocess.Popen``, in pytest and in each forked process. A forked process has
its own arguments, environment, directory and descriptors, also in /proc. It differs from an
executed one in its parent, its hash seed and its imported modules.

Whatever a fork cannot reproduce is executed as usual: another user, namespace, resource limit,
locale or PYTHONPATH. So is everything if the environment has ``FORK=0``.
"""

import atexit
import contextlib
import ctypes
import fcntl
import gc
import importlib
import inspect
import io
import os
import pickle
import runpy
import select
import signal
import socket
import struct
import subprocess
import sys
import threading
from pathlib import Path

from tidefs.fs import linux

MODULE = "tidefs.deploy"
READ_AT_START = ("PYTHON", "LANG", "LC_", "LD_", "TZ", "OPENSSL_")
"""Prefixes of the environment variables that the interpreter or a library reads only once."""
INHERITED = ("Uid", "Gid", "Groups", "SigBlk", "Cap", "NoNewPrivs", "Cpus_allowed:")
"""Lines of proc_pid_status(5)."""
ONLY_BY_EXEC = ("executable", "preexec_fn", "uid", "gid", "gids")
PIPES = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
REQUEST_MAX_BYTES = 32 << 10
DESCRIPTORS_MAX = 32

_Executed = subprocess.Popen


def _context(environment):
    """What a new process inherits, and a request cannot change."""
    own = Path("/proc/thread-self")
    return (
        [line for line in (own / "status").read_text().splitlines() if line.startswith(INHERITED)],
        [os.readlink(link) for link in (own / "root", *sorted(own.glob("ns/*")))],
        (own / "limits").read_text(),
        {one for one in signal.valid_signals() if signal.getsignal(one) == signal.SIG_IGN},
        {name: value for name, value in environment.items() if name.startswith(READ_AT_START)},
    )


class Popen(_Executed):
    """Overrides the three methods of CPython's ``Lib/subprocess.py`` that create and reap."""

    address = context = group = None
    """Of the server."""
    is_forked = False

    def _execute_child(self, *arguments):
        given = inspect.signature(super()._execute_child).bind(*arguments).arguments
        if not (request := self._request(given)):
            super()._execute_child(*arguments)
            return
        streams = enumerate(given[name] for name in ("p2cread", "c2pwrite", "errwrite"))
        descriptors = [number if one == -1 else one for number, one in streams]
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as server:
            server.connect(self.address)
            directory = os.open(given["cwd"] or ".", os.O_PATH | os.O_DIRECTORY)
            try:
                socket.send_fds(server, [request], [directory, *descriptors, *given["pass_fds"]])
            finally:
                os.close(directory)
            pid, (self._pidfd,), _, _ = socket.recv_fds(server, 32, 1)
            os.set_inheritable(self._pidfd, False)
            self.pid, self._server = int(pid), server.detach()
        self.is_forked = self._child_created = True
        self._close_pipe_fds(*(given[name] for name in PIPES))

    def _request(self, given):
        """The request to the server; None if the process must be executed."""
        if given["shell"] or not isinstance(given["args"], list | tuple):
            return None
        words = list(map(os.fsdecode, given["args"]))
        if [word for word in words if word != "-P"][:3] != [sys.executable, "-m", MODULE]:
            return None
        variables = os.environ if given["env"] is None else given["env"]
        environment = {os.fsdecode(name): os.fsdecode(variables[name]) for name in variables}
        if (
            "csi" in words  # the driver is the init process of its descendants
            or environment.get("FORK") == "0"
            or any(given[name] is not None for name in ONLY_BY_EXEC)
            or (given["umask"], given["process_group"], given["close_fds"]) != (-1, -1, True)
            or not (given["start_new_session"] or os.getpgrp() == self.group)
            or _context(environment) != self.context
        ):
            return None
        umask = int(Path("/proc/self/status").read_text().partition("Umask:")[2].split()[0], 8)
        numbers = [0, 1, 2, *given["pass_fds"]]
        request = pickle.dumps((words, environment, umask, given["start_new_session"], numbers))
        return request if len(request) <= REQUEST_MAX_BYTES else None

    def _try_wait(self, wait_flags):
        if not self.is_forked:
            return super()._try_wait(wait_flags)
        ended = select.poll()
        ended.register(self._pidfd, select.POLLIN)
        if not ended.poll(0 if wait_flags & os.WNOHANG else None):
            return 0, 0
        status = int(os.read(self._server, 32))
        os.close(self._pidfd)
        os.close(self._server)
        return self.pid, status

    def _internal_poll(self, **options):
        if not self.is_forked:
            return super()._internal_poll(**options)
        # The finalizer passes options, possibly after the modules are gone.
        if not options:
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._wait(0)
        return self.returncode


def _use(address):
    Popen.address, Popen.context, Popen.group = address, _context(os.environ), os.getpgrp()
    subprocess.Popen = Popen


@contextlib.contextmanager
def start():
    """Run a server, and use it in this process."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind("")  # an abstract address (unix(7)), because a path could be too long
        address = listener.getsockname()
        listener.listen()
        space = " " * REQUEST_MAX_BYTES  # for _show_in_proc
        server = _Executed(
            [sys.executable, "-P", __file__, str(listener.fileno()), space],
            env={**os.environ, "SPACE": space},
            cwd="/",
            stdin=subprocess.PIPE,
            pass_fds=[listener.fileno()],
        )
    with server:
        _use(address)
        try:
            yield
        finally:
            subprocess.Popen = _Executed
            server.kill()


def _serve(listener):
    """Fork for each request, and report each exit. Returns only in a child, with its connection."""
    children = {}
    while 0 not in (ready := select.select([0, listener, *children], [], [])[0]):
        for pidfd in set(ready).intersection(children):
            pid, caller = children.pop(pidfd)
            with caller, contextlib.suppress(OSError):  # the caller may have exited
                caller.send(b"%d" % os.waitpid(pid, 0)[1])
            os.close(pidfd)
        if listener in ready:
            _import_product()
            caller, _ = listener.accept()
            peer = caller.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
            if struct.unpack("iII", peer)[1] != os.geteuid():
                caller.close()
                continue
            if not (pid := os.fork()):
                for pidfd, (_, other) in children.items():
                    os.close(pidfd)
                    other.close()
                return caller
            children[linux.pidfd_open(pid)] = pid, caller
    sys.exit()


def _import_product():
    """At the first request, because many runs of pytest start no process."""
    if f"{MODULE}.cli.dispatch" in sys.modules:
        return
    cli = importlib.import_module(f"{MODULE}.cli.dispatch")
    for name in cli.COMMANDS:
        cli.tidefs.get_command(None, name)
    for name in ("chunkserver.server", "client.mount.process", "deploy.api.connect.connecting"):
        importlib.import_module(f"tidefs.{name}")
    gc.freeze()


def _become(caller):
    """Turn this child into the process that the caller has requested, and tell the caller."""
    request, descriptors, _, _ = socket.recv_fds(caller, REQUEST_MAX_BYTES, DESCRIPTORS_MAX)
    if not request:  # the caller was killed
        sys.exit()
    words, environment, umask, is_new_session, numbers = pickle.loads(request)
    os.umask(umask)
    if is_new_session:
        os.setsid()
    os.environ.clear()
    os.environ.update(environment)
    _show_in_proc(words, [f"{name}={value}" for name, value in environment.items()])
    sys.orig_argv, sys.argv = words, words[words.index(MODULE) :]
    signal.signal(signal.SIGINT, signal.default_int_handler)
    os.fchdir(descriptors[0])
    pidfd = linux.pidfd_open(os.getpid())
    with caller, contextlib.suppress(OSError):
        socket.send_fds(caller, [b"%d" % os.getpid()], [pidfd])
    copies = [fcntl.fcntl(one, fcntl.F_DUPFD, max(numbers) + 1) for one in descriptors[1:]]
    for one in (pidfd, *descriptors):
        os.close(one)
    for copy, number in zip(copies, numbers, strict=True):
        os.dup2(copy, number)
        os.close(copy)
    _reopen_streams()


def _show_in_proc(words, variables):
    """Overwrite the memory that ``cmdline`` and ``environ`` show: fields 48 to 51 of
    proc_pid_stat(5). The rest becomes one blank word, because readers examine every word."""
    bounds = list(map(int, Path("/proc/self/stat").read_text().rpartition(")")[2].split()[45:49]))
    for texts, (first, end) in ((words, bounds[:2]), (variables, bounds[2:])):
        shown = os.fsencode("\0".join([*texts, ""])).ljust(end - first - 1) + b"\0"
        ctypes.memmove(first, shown, end - first)


def _reopen_streams():
    """A stream remembers whether its file is seekable, and whether it is a terminal."""
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        old = getattr(sys, name)
        buffering = 0 if number and old.write_through else -1
        binary = open(number, "wb" if number else "rb", buffering, closefd=False)  # noqa: SIM115
        by_line = name == "stderr" or binary.isatty()
        new = io.TextIOWrapper(binary, old.encoding, old.errors, "\n", by_line, old.write_through)
        setattr(sys, name, new)
        setattr(sys, f"__{name}__", new)


def _main():
    with socket.socket(fileno=int(sys.argv[1])) as listener:
        _use(listener.getsockname())
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # an interrupted test still cleans up
        caller = _serve(listener)
    _become(caller)
    try:
        runpy.run_module(MODULE, run_name="__main__", alter_sys=True)
    except SystemExit as ending:
        # Exit as a child of `multiprocessing` does: freeing the modules would copy all their pages.
        threading._shutdown()
        atexit._run_exitfuncs()
        with contextlib.suppress(OSError, ValueError, TypeError):  # the interpreter handles these
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(ending.code or 0)
        raise


if __name__ == "__main__":
    _main()
