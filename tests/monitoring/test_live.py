"""Real servers and mounts, watched by Prometheus and by ``tidefs top``."""

import contextlib
import json
import os
import pty
import signal
import socket
import subprocess
from urllib.parse import urlencode

import pytest
from tidefs.deploy.local_cluster import cluster_file
from tidefs.deploy.local_cluster.tcp_ports import free_ports
from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.metrics.catalog import HELP, PREFIX
from tidefs.tests.live_cluster import TIDEFS, LiveCluster, call
from tidefs.tests.monitoring.scraping import (
    RELEASED_WITH_UNITS,
    SHIPPED,
    complaints,
    dashboard_queries,
    get,
    names_in,
    needs_prometheus,
    values,
)
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.mount

DATA = b"x" * 1_000_000


def consecutive_ports(count):
    while True:
        (first,) = free_ports(1)
        with contextlib.suppress(OSError), contextlib.ExitStack() as probes:
            for port in range(first, first + count):
                probes.enter_context(socket.create_server(("127.0.0.1", port)))
            return list(range(first, first + count))


def configured(stage, *options, metaserver, chunkserver):
    """Return a stopped cluster with metrics, configured as the documentation describes."""
    cluster = LiveCluster(stage / "cluster")
    cluster.up(*options)
    cluster.down()
    with (cluster.directory / "cluster.toml").open("a") as file:
        file.write(f'[metaserver]\nmetrics = "127.0.0.1:{metaserver}"\n')
        file.write(f"[chunkserver]\nmetrics = {chunkserver}\n")
    return cluster


@contextlib.contextmanager
def running(command, **options):
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.kill()


@contextlib.contextmanager
def prometheus(directory, port, targets):
    """Yields a function that returns the series of a query."""
    static = [{"targets": [f"127.0.0.1:{target}" for target in targets]}]
    config = {
        "global": {"scrape_interval": "2s", "evaluation_interval": "2s"},
        "rule_files": [str(SHIPPED / "alerts.yml")],
        "scrape_configs": [{"job_name": "tidefs", "static_configs": static}],
    }
    (directory / "prometheus.yml").write_text(json.dumps(config))

    def query(text):
        text = text.replace("$job", "tidefs").replace("$__rate_interval", "5m")
        answer = get(port, "/api/v1/query?" + urlencode({"query": text}))
        assert process.poll() is None
        return json.loads(answer)["data"]["result"] if answer else []

    # Debian's build defaults to the configuration and the data directory of the system's service.
    command = [
        "prometheus",
        f"--config.file={directory / 'prometheus.yml'}",
        f"--storage.tsdb.path={directory / 'tsdb'}",
        f"--web.listen-address=127.0.0.1:{port}",
    ]
    with running(command) as process:
        yield query


def write(path):
    with path.open("wb") as file:
        file.write(DATA)
        file.flush()
        os.fsync(file.fileno())


@needs_prometheus
def test_prometheus_scrapes_a_cluster(stage, make_cluster):
    *ports, own_port = consecutive_ports(7)
    shape = "--metaservers", 3, "--chunkservers", 2, "--replicas", 2
    cluster = configured(stage, *shape, metaserver=ports[0], chunkserver=ports[3])
    cluster.up()
    assert cluster_file.read(cluster.directory).secured  # the endpoints stay without TLS
    call("volume", "create", cluster.directory, "v", "--quota", "1GiB", "--files", 1_000)
    call("quota", "set", cluster.directory, "v", "--user", 0, "--bytes", "1GiB", "--files", 100)
    point = cluster.mount("mnt", "-o", f"metrics={ports[5]},mode=nfs")
    write(point / "v" / "file")
    wait_until(lambda: values(get(ports[5]), "mount_written_bytes_total") == [len(DATA)])
    call("snapshot", "create", point / "v", "first")
    (stage / "disk").mkdir()
    call("disk", "add", cluster.directory, "chunk-1", stage / "disk")
    call("backup", "create", cluster.directory, stage / "backup")
    source = make_cluster("source")
    call("volume", "create", source.directory, "mirrored")
    call("mirror", "run", source.directory, cluster.directory, "--volume", "mirrored")
    source.down()

    with prometheus(stage, own_port, ports) as query:
        wait_until(lambda: len(query("up == 1")) == len(ports))
        unanswered = dashboard_queries()

        def all_return_data():
            write(point / "v" / "file")
            assert not (point / "missing").exists()
            unanswered[:] = [text for text in unanswered if not query(text)]
            print("without data:", unanswered)  # noqa: T201 (shown after a timeout)
            return not unanswered

        wait_until(all_return_data)
        assert query("tidefs_snapshots == 2")
        assert query("count(tidefs_chunks) == 1"), "only the leader reports the cluster"

        os.kill(cluster.pids()["chunk-2"], signal.SIGKILL)
        for alert in ("ChunkserverDown", "ChunksUnderReplicated", "ServerDown"):
            wait_until(lambda alert=alert: query(f'ALERTS{{alertname="TideFS{alert}"}}'))
        wait_until(lambda: query('tidefs_health_check{name="CHUNKSERVER_DOWN",severity="warning"}'))
        assert query(f'tidefs_chunkserver_disk_up{{path="{stage / "disk"}"}} == 1')
        assert query("0 <= time() - tidefs_last_backup_timestamp_seconds < 3600")
        used = names_in((SHIPPED / "alerts.yml").read_text())
        assert [name for name in used if not query(name)] == []

        call("maintenance", "start", cluster.directory, "chunk-2", "--force")
        silenced = "TideFS(ChunkserverDown|ChunksUnderReplicated|ServerDown)"
        wait_until(lambda: not query(f'ALERTS{{alertname=~"{silenced}"}}'))

    texts = [get(port) for port in ports if port != ports[4]]
    exported = {line.split()[2] for line in "".join(texts).splitlines() if line[:6] == "# HELP"}
    # No repair is running here; `tests/sim/scenes/test_repair.py` has one.
    assert exported == {PREFIX + name for name in HELP if not name.startswith("repair_")}
    texts.append(call("status", "--metrics", cluster.directory).stdout)
    assert set().union(*map(complaints, texts)) == RELEASED_WITH_UNITS


def test_status_has_the_storage_metrics(make_cluster):
    cluster = make_cluster(chunkservers=2)
    os.kill(cluster.pids()["chunk-2"], signal.SIGKILL)

    def with_one_down():
        text = call("status", "--metrics", cluster.directory).stdout
        return text if sorted(values(text, "chunkserver_up")) == [0, 1] else None

    text = wait_until(with_one_down)
    assert text.count("# HELP") == text.count("# TYPE")
    assert 0 < values(text, "space_free_bytes")[0] < values(text, "space_size_bytes")[0]
    assert values(text, "up", name="meta-1") == values(text, "process_info", name="meta-1") == [1]


def test_a_mount_counts_its_reads_of_local_chunk_files(make_cluster):
    cluster, (port,) = make_cluster(), free_ports(1)
    write(cluster.mount("writer") / "file")
    point = cluster.mount("mnt", "-o", f"metrics={port}")
    with (point / "file").open("rb", buffering=0) as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
        offsets = reversed(range(0, len(DATA), 4096))
        read_bytes = sum(len(os.pread(file.fileno(), 4096, offset)) for offset in offsets)
    text = wait_until(lambda: get(port))
    assert values(text, "mount_read_bytes_total")[0] >= read_bytes == len(DATA)
    assert values(text, "mount_transfer_duration_seconds_count", request="LocalRead")[0] > 0


def test_metrics_ports_in_use_do_not_stop_the_file_system(stage):
    ports = consecutive_ports(3)
    cluster, point = configured(stage, metaserver=ports[0], chunkserver=ports[1]), stage / "mnt"
    point.mkdir()
    with contextlib.ExitStack() as others:
        for port in ports:
            others.enter_context(socket.create_server(("127.0.0.1", port)))
        said = cluster.up().stderr
        said += call("mount", cluster.directory, point, "-o", f"metrics={ports[2]}").stderr
        for who, port in zip(("meta-1", "chunk-1", "the mount"), ports, strict=True):
            assert f"{who} cannot serve metrics at 127.0.0.1:{port} (Address already in" in said
        write(point / "file")
    for port in ports:
        wait_until(lambda port=port: values(get(port), "process_info"))


def report_with(top, work, condition):
    """Work until ``tidefs top --json`` prints a report that meets the condition."""
    while True:
        work()
        if condition(report := json.loads(top.stdout.readline())):
            return report


def has_writes(report):
    return any(one["written_bytes_per_s"] for one in report["volumes"] if one["volume"] == "root")


def test_top_continues_after_a_failover(make_cluster):
    cluster = make_cluster(metaservers=3)
    path = cluster.mount() / "file"
    command = [*TIDEFS, "top", cluster.directory, "--json", "--interval", "300ms"]
    with running(command, stdout=subprocess.PIPE) as top:
        (client,) = report_with(top, lambda: write(path), has_writes)["clients"]
        assert client["host"] == socket.gethostname()
        report_with(
            top,
            lambda: write(path),
            lambda report: any(one["metadata_latency_ms"] for one in report["clients"]),
        )
        os.kill(cluster.leader(), signal.SIGKILL)
        report_with(top, lambda: None, lambda report: report["interrupted"])
        (same,) = report_with(top, lambda: write(path), has_writes)["clients"]
        assert same["session"] == client["session"]
        top.stdout.close()
        assert top.wait() == 0


def test_top_on_a_terminal_and_once(make_cluster):
    cluster = make_cluster()
    assert (
        "no client is active" in call("top", cluster.directory, "--once", "--interval=100ms").stdout
    )
    master, terminal = pty.openpty()
    command = [*TIDEFS, "top", cluster.directory, "--interval=100ms"]
    with open(master, "rb", buffering=0) as screen, running(command, stdout=terminal) as top:
        shown = b""
        while shown.count(b"\x1b[H\x1b[J") < 2:
            shown += screen.read(4096)
        top.send_signal(signal.SIGINT)
        assert top.wait() == 0
    os.close(terminal)
    cluster.down()
    assert call("top", cluster.directory, check=False).returncode == Exit.UNREACHABLE
