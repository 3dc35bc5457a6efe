"""Runs ``tidefs up --foreground`` as a service manager does."""

import os
import queue
import signal
import socket
import subprocess
import sys
import threading

import pytest


class Service:
    """Runs supervisors, and receives their notifications."""

    def __init__(self, directory):
        self.address = str(directory / "notify")
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.socket.bind(self.address)
        self.process = None
        self.messages = queue.SimpleQueue()
        self.receiver = threading.Thread(target=self._receive)
        self.receiver.start()

    def _receive(self):
        """Drain the socket continuously: a full socket would block the supervisor."""
        while message := self.socket.recv(4096):
            self.messages.put(message.decode())

    def close(self):
        if self.process is not None:
            self.end(signal.SIGKILL)
        self.socket.sendto(b"", self.address)
        self.receiver.join()
        self.socket.close()

    def start(self, cluster, *options):
        words = ["-m", "tidefs.deploy", "up", cluster.directory, "--foreground", *options]
        given = {"NOTIFY_SOCKET": self.address, "WATCHDOG_USEC": "120000000"}
        self.process = subprocess.Popen([sys.executable, *words], env=os.environ | given)
        self.wait_for("READY=1")

    def wait_for(self, text):
        while text not in (message := self.messages.get()):
            pass
        return message

    def end(self, number):
        self.process.send_signal(number)
        return self.process.wait()


@pytest.fixture
def service(stage, tmp_path_factory):
    service = Service(tmp_path_factory.mktemp("s"))
    yield service
    service.close()
