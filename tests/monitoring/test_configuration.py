"""Where metrics are served: configuration files, ``cluster.toml`` and the mount option."""

from pathlib import Path

import pytest
from msgspec.structs import replace
from tidefs.chunkserver.config import ChunkserverConfig
from tidefs.client.options import parse_options
from tidefs.deploy.local_cluster.cluster_file import Shape, compose
from tidefs.deploy.local_cluster.metrics_ports import metrics_addresses
from tidefs.deploy.terminal.exits import Failure
from tidefs.fs.errors import TideError
from tidefs.metaserver.config import MetaserverConfig

FILE = compose(Shape(3, 3, 1, tcp=False))
FILE = FILE.with_members([replace(one, port=port) for port, one in enumerate(FILE.members, 7000)])


def addresses(file=FILE, **by_role):
    file = replace(file, **{role: {"metrics": value} for role, value in by_role.items()})
    return {name: str(one) for name, one in metrics_addresses(Path("/tide"), file).items()}


@pytest.mark.parametrize(
    ("text", "address"),
    [("9560", "127.0.0.1:9560"), ("tcp:a.b:1", "a.b:1"), ("[::1]:65535", "[::1]:65535")],
)
def test_forms_of_an_address(text, address):
    assert str(parse_options([f"metrics={text}"]).metrics) == address


@pytest.mark.parametrize("text", ["0", "65536", "host", ":1", "::1:2", "unix:/a", "http://a:1"])
def test_an_invalid_address_is_refused(text):
    common = {"cluster": "c", "server": 1, "data": "d", "listen": ["l"], "metrics": text}
    for config in MetaserverConfig(**common), ChunkserverConfig(**common, metaservers=["m"]):
        with pytest.raises(TideError, match="file: metrics must be HOST:PORT"):
            config.check("file")
    with pytest.raises(TideError, match="HOST:PORT"):
        parse_options([f"metrics={text}"])
    with pytest.raises(Failure, match=r"cluster.toml: \[metaserver\] metrics .*HOST:PORT"):
        addresses(metaserver=text)


def test_metrics_are_off_by_default():
    assert addresses() == {}
    assert parse_options([]).metrics is None


def test_a_server_keeps_its_port_when_another_is_removed():
    file = FILE.with_members([one for one in FILE.members if one.name != "chunk-2"])
    assert addresses(file, chunkserver=9570) == {
        "chunk-1": "127.0.0.1:9570",
        "chunk-3": "127.0.0.1:9572",
    }


@pytest.mark.parametrize(
    ("first", "reason"),
    [(9562, "the metrics port of meta-3"), (6999, "the port of meta-1"), (65535, "too high")],
)
def test_ports_that_collide_are_refused(first, reason):
    with pytest.raises(Failure, match=reason):
        addresses(metaserver=9560, chunkserver=first)
