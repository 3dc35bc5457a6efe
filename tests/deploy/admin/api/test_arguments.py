"""``tidefs.admin`` refuses bad arguments before it contacts a server."""

import threading

import pytest
import trio
from tidefs import admin
from tidefs.tests.waiting import wait_until


@pytest.fixture(scope="module")
def nowhere(tmp_path_factory):
    """An address without a server."""
    return f"unix:{tmp_path_factory.mktemp('admin')}/none.sock"


@pytest.fixture(scope="module")
def connection(nowhere):
    with admin.connect(nowhere) as connection:
        yield connection


@pytest.mark.parametrize(
    ("operation", "arguments", "options", "message"),
    [
        ("get_volume", [None], {}, "name must be a string"),
        ("create_volume", ["a"], {"bytes_max": "10GiB"}, "bytes_max must be a whole number"),
        ("create_volume", ["a"], {"bytes_max": -1}, "bytes_max must be a whole number"),
        ("create_volume", ["a"], {"inodes_max": 1 << 64}, "inodes_max must be a whole number"),
        ("create_volume", ["a"], {"replicas": True}, "replicas must be a whole number"),
        ("create_volume", ["a"], {"mode": "fast"}, "use one of .*strict"),
        ("create_volume", ["a"], {"path": "/a", "detached": True}, "either path or detached"),
        ("set_volume", ["a"], {}, "nothing to change"),
        ("move_volume", ["a", ""], {}, "path is empty"),
        ("remove_volume", ["a"], {"force": "false"}, "force must be True or False"),
        ("set_quota", ["a"], {"bytes_max": 1}, "either user or group"),
        ("set_quota", ["a"], {"user": 0, "group": 0, "bytes_max": 1}, "either user or group"),
        ("set_quota", ["a"], {"user": 0, "default": True, "bytes_max": 1}, "or default=True"),
        ("set_quota", ["a"], {"user": 0}, "nothing to change"),
        ("create_snapshot", ["/a/../b"], {}, "contains '..'"),
        ("remove_snapshot", ["/", "a\0"], {}, "null character"),
        ("set_schedule", ["/"], {}, "nothing to change"),
        ("set_schedule", ["/"], {"daily": 10**6}, "daily must be a whole number"),
        ("evict_clients", [1], {"force": True}, "a list of session ids"),
        ("evict_clients", [["17"]], {"force": True}, "a session id must be"),
        ("evict_clients", ["17"], {"force": True}, "sessions must be a list"),
        ("set_trash_retention", ["a", 0.5], {}, "seconds must be a whole number"),
        ("restore_trash", ["/a"], {"within": 5, "everything": True}, "either within or"),
    ],
)
def test_a_bad_argument_is_a_value_error(connection, operation, arguments, options, message):
    with pytest.raises(ValueError, match=message):
        getattr(connection, operation)(*arguments, **options)


@pytest.mark.parametrize(
    ("source", "options", "message"),
    [
        ("", {}, "SOURCE is empty"),
        (None, {}, "is not a source"),
        ("127.0.0.1:99999", {}, "a port is a number"),
        ("unix:/none", {"timeout": 0}, "timeout must be"),
        ("unix:/none", {"timeout": float("nan")}, "timeout must be"),
        ("unix:/none", {"token": "secret"}, "^the token is not valid"),
        ("./directory", {"token": "a" * 40}, "needs no token"),
    ],
)
def test_a_bad_source_is_a_value_error(source, options, message):
    with pytest.raises(ValueError, match=message):
        admin.connect(source, **options)


def test_a_directory_without_a_cluster_is_not_found(tmp_path):
    with pytest.raises(FileNotFoundError, match="there is no cluster"):
        admin.status(tmp_path)


def test_an_address_without_a_server_fails_without_waiting_for_the_timeout(nowhere):
    with admin.connect(nowhere, timeout=10**6) as connection:
        with pytest.raises(ConnectionError, match="check the address"):
            connection.list_volumes()
        with pytest.raises(ConnectionError, match="check the address"):
            connection.create_volume("a")
        status = connection.status()
    assert (status.reachable, status.healthy) == (False, False)
    assert [alert.name for alert in status.alerts] == ["NO_LEADER"]


def test_a_closed_connection_is_a_value_error(nowhere):
    with admin.connect(nowhere) as connection:
        connection.close()
    with pytest.raises(ValueError, match="closed"):
        connection.status()


def test_the_thread_of_a_dropped_connection_ends(nowhere):
    before = set(threading.enumerate())
    connection = admin.connect(nowhere)
    [thread] = [one for one in set(threading.enumerate()) - before if one.name == "tidefs"]
    del connection
    wait_until(lambda: not thread.is_alive())


def test_an_error_leaves_the_async_block_as_it_is(nowhere):
    async def run():
        with pytest.raises(KeyError):
            async with admin.connect_async(nowhere) as connection:
                raise KeyError
        with pytest.raises(ValueError, match="closed"):
            await connection.status()

    trio.run(run)
