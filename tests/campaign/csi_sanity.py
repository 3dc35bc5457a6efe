"""Runs csi-sanity against the CSI driver, with a new cluster and real mounts. Needs root.

    python tests/campaign/csi_sanity.py PATH/TO/csi-sanity [--mount-service] [OPTION...]

Build the program from https://github.com/kubernetes-csi/csi-test with `go build ./cmd/csi-sanity`.
Further options are passed to it.
"""

import argparse
import subprocess
import sys
from contextlib import ExitStack

from tidefs.tests.deploy.csi.calls import Caller, Container, sockets
from tidefs.tests.live_cluster import LiveCluster, Stage


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("program", help="the path of csi-sanity")
    parser.add_argument("--mount-service", action="store_true", help="mount through a service")
    arguments, further = parser.parse_known_args()
    with sockets() as directory, ExitStack() as stack:
        stack.callback(Stage(directory).close)
        source = LiveCluster(directory / "cluster").start().directory

        def start(is_ready, *options):
            common = ["--log-level=error", f"--cache-dir={directory}/caches"]
            container = Container(source, *common, *options, has_own_pids=False)
            stack.callback(container.process.wait)
            stack.callback(container.process.terminate)
            container.wait_until(is_ready)

        caller, ready = Caller(directory / "csi.sock"), directory / "ready"
        service = [f"--mount-service={directory}/service"] if arguments.mount_service else []
        if service:
            start(
                ready.exists,
                "--role=mounts",
                f"--ready-file={ready}",
                "--stop-timeout=1s",
                *service,
            )
        start(caller.answers, f"--endpoint={caller.socket}", *service)
        options = [f"--csi.endpoint=unix://{caller.socket}", f"--csi.mountdir={directory}/pods"]
        options.append(f"--csi.stagingdir={directory}/staging")
        return subprocess.run([arguments.program, *options, *further], check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
