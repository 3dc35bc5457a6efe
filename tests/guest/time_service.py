"""Keeps the guest's clock at the host's, as NTP would. It boots up to a second behind."""

import socketserver
import threading
import time
from contextlib import contextmanager

from tidefs.tests.guest.disks import HOST
from tidefs.tests.guest.machine import python

FOLLOW = """
import socket, time
link = socket.create_connection({address})

def sample():
    began = time.time_ns()
    link.send(b"?")
    remote, ended = int(link.recv(32)), time.time_ns()
    return (ended - began) // 2, remote - (began + ended) // 2

while True:
    error, offset = min(sample() for _ in range(8))
    if abs(offset) > error:
        time.clock_settime_ns(time.CLOCK_REALTIME, time.time_ns() + offset)
    time.sleep(2)
"""


class _Handler(socketserver.BaseRequestHandler):
    def handle(self):
        while self.request.recv(1):
            self.request.send(b"%d" % time.time_ns())


@contextmanager
def same_time(guest):
    with socketserver.TCPServer((HOST, 0), _Handler) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        follow = python(FOLLOW.format(address=server.server_address))
        guest.root(f"systemd-run -u clock --nice=-20 {follow}")
        yield
        guest.root("systemctl is-active clock; systemctl stop clock")
