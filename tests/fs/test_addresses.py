"""Hosts in TCP addresses."""

import pytest
from tidefs.fs.addresses import ip_host, plain_host, tcp_address


@pytest.mark.parametrize(
    ("host", "plain", "address"),
    [
        ("alpha", "alpha", "tcp:alpha:7"),
        ("10.0.0.1", "10.0.0.1", "tcp:10.0.0.1:7"),
        ("fd00::1", "fd00::1", "tcp:[fd00::1]:7"),
        ("[FD00:0:0::01]", "fd00::1", "tcp:[fd00::1]:7"),
    ],
)
def test_each_spelling_of_a_host_gives_one_address(host, plain, address):
    assert (plain_host(host), tcp_address(host, 7), ip_host(address)) == (plain, address, plain)


def test_a_socket_has_no_host():
    assert ip_host("unix:/a:7") == ""
