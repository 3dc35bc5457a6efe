"""`tidefs pod`: what a pod does with a new, a used and a lost claim."""

import json
import shutil
import subprocess
import tomllib
from base64 import b64encode
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import pytest
from click.testing import CliRunner
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.deploy.kubernetes import api, patience, servers
from tidefs.deploy.kubernetes.servers import Claim
from tidefs.deploy.local_cluster.tcp_ports import free_ports
from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.access.keyring import credentials_in
from tidefs.fs.tls.certificates import holder_of, new_authority, new_key
from tidefs.tests.deploy.kubernetes.secrets_api import secrets_api, self_signed
from tidefs.tests.live_cluster import TIDEFS
from tidefs.tests.waiting import wait_until


def run(*words, exit_code=0):
    result = CliRunner().invoke(tidefs, list(map(str, words)), catch_exceptions=False)
    assert result.exit_code == exit_code, result.output
    return result.output


class Pods:
    """Pods 0 to 2 are the founders; each pod has a port of its own in place of a name."""

    def __init__(self, directory, secrets):
        self.directory, self.api = directory, secrets
        self.addresses = [f"localhost:{port}" for port in free_ports(5)]
        self.source = ",".join(self.addresses[:3])

    def claim(self, number):
        return self.directory / f"claim-{number}"

    def prepare(self, number, *options, role="metaserver", exit_code=0):
        self.claim(number).mkdir(exist_ok=True)
        return run(
            "pod",
            role,
            self.source,
            "--secret=cluster",
            f"--claim={self.claim(number)}",
            f"--address={self.addresses[number]}",
            f"--config={self.directory}/{number}.toml",
            *(["--node=node"] if role == "chunkserver" else []),
            *options,
            exit_code=exit_code,
        )

    def config(self, number):
        return tomllib.loads((self.directory / f"{number}.toml").read_text())

    def formatted(self, number):
        return tomllib.loads((self.claim(number) / "data/identity").read_text())

    def give_authority(self, number, authority):
        (self.claim(number) / "identity/authority.pem").write_bytes(authority.certificate)
        (self.claim(number) / "identity/authority.key").write_bytes(authority.key)


@pytest.fixture
def pods(tmp_path, monkeypatch):
    monkeypatch.setattr(patience, "PAUSE_S", 0.01)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "admin"))
    with secrets_api(tmp_path / "account", monkeypatch) as secrets:
        yield Pods(tmp_path, secrets)


def test_founders_agree_whichever_starts_first(pods):
    for number in (2, 0, 1):
        assert "is a founder" in pods.prepare(number)
    ids = [pods.config(number)["server"] for number in range(3)]
    for number in range(3):
        assert [one["server"] for one in pods.formatted(number)["founders"]] == ids
        assert pods.formatted(number)["cluster"].encode() == pods.api.data("cluster")["cluster"]
    assert len(set(ids)) == 3


def test_the_loser_of_a_race_adopts_the_cluster_of_the_winner(pods):
    pods.prepare(0)
    pods.api.before["GET"] = [lambda: (404, {"message": "not found yet"})]
    assert "recorded the new cluster" not in pods.prepare(1)
    assert pods.formatted(1)["founders"] == pods.formatted(0)["founders"]


def test_of_two_claims_for_one_founder_only_one_founds(pods):
    pods.prepare(0)

    def rival():
        founders = json.loads(pods.api.data("cluster")["founders"])
        founders[1]["claim"] = 7
        stored = pods.api.stored["cluster"]
        stored["data"]["founders"] = b64encode(json.dumps(founders).encode()).decode()
        stored["metadata"]["resourceVersion"] = "changed"

    pods.api.before["PUT"] = [rival]
    pods.prepare(1)
    assert pods.formatted(1)["joining"]


@pytest.mark.parametrize("lost", ["", "data"])
@pytest.mark.parametrize("count", [1, 3])
def test_lost_claims_never_found_again(pods, lost, count):
    pods.source = ",".join(pods.addresses[:count])
    for number in range(count):
        pods.prepare(number)
    before = [pods.config(number) for number in range(count)]
    for number in range(count):
        shutil.rmtree(pods.claim(number) / lost)
    for number in range(count):
        assert "tidefs cluster replace" in pods.prepare(number)
        now = pods.formatted(number)
        assert now["joining"]
        assert now["cluster"] == before[number]["cluster"]
        assert now["server"] not in [one["server"] for one in before]
        certificate = (pods.claim(number) / "identity/certificate.pem").read_bytes()
        assert holder_of(certificate).number == now["server"]


def test_a_pod_beyond_the_founders_joins(pods):
    pods.prepare(0)
    pods.source = ",".join(pods.addresses)
    pods.prepare(3)
    assert pods.formatted(3)["joining"]


@pytest.mark.parametrize(
    "step", [(Claim, "issue_identity"), (servers, "format_directory"), (Claim, "forget_number")]
)
def test_an_interrupted_founder_remains_a_founder(pods, monkeypatch, step):
    def interrupt(*_):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(*step, interrupt)
        pods.prepare(0, exit_code=Exit.INTERRUPTED)
    pods.prepare(0)
    assert pods.formatted(0)["founders"][0]["server"] == pods.config(0)["server"]
    assert not (pods.claim(0) / "number").exists()


def test_a_new_pod_waits_for_the_api_and_says_why(pods):
    proxy, denial = (404, "a proxy's page"), (403, {"message": "forbidden"})
    pods.api.before["GET"] = [lambda: proxy, lambda: denial, lambda: denial]
    waits = [line for line in pods.prepare(0).splitlines() if line.startswith("waiting")]
    assert [line.rpartition(": ")[2] for line in waits] == ["status 404", "forbidden"]


def test_a_used_claim_starts_without_the_api_and_after_fs_group(pods):
    pods.prepare(0)
    before, identity = pods.config(0), pods.claim(0) / "identity"
    key = (identity / "key.pem").read_bytes()
    (identity / "key.pem").chmod(0o660)
    pods.api.is_down = True
    assert "uses its existing data" in pods.prepare(0)
    assert (pods.config(0), (identity / "key.pem").read_bytes()) == (before, key)
    credentials_in(identity)


def test_the_token_goes_only_to_a_verified_api_server(pods):
    pods.prepare(0)
    (api.ACCOUNT / "ca.crt").write_bytes(self_signed(new_key()))
    assert "certificate verify failed" in pods.prepare(0)


def test_a_deleted_secret_is_restored_without_founders(pods):
    pods.prepare(0)
    before = pods.api.data("cluster")
    del pods.api.stored["cluster"]
    assert "restored the deleted Secret" in pods.prepare(0)
    assert pods.api.data("cluster") == before | {"founders": b"[]"}
    pods.prepare(1)
    assert pods.formatted(1)["joining"]


def test_a_replaced_authority_reaches_the_secret_and_an_older_one_does_not(pods):
    for number in range(3):
        pods.prepare(number)
    older, newest = new_authority("older"), new_authority("newest")
    pods.give_authority(0, newest)
    pods.give_authority(1, older)
    for number in range(3):
        pods.prepare(number)
        assert pods.api.data("cluster")["authority.key"] == newest.key


def test_the_secret_of_another_cluster_changes_no_claim(pods):
    pods.prepare(0)
    before = pods.config(0)
    del pods.api.stored["cluster"]
    pods.prepare(1)
    assert "warning: the claim belongs to cluster" in pods.prepare(0)
    assert pods.config(0) == before
    shutil.rmtree(pods.claim(0) / "identity")
    assert "restore the Secret" in pods.prepare(0, exit_code=Exit.FOREIGN)


@pytest.mark.parametrize("key", ["cluster", "authority.pem", "authority.key", "founders"])
def test_a_damaged_secret_is_reported(pods, key):
    pods.prepare(0)
    pods.api.stored["cluster"]["data"][key] = ""
    assert "is damaged" in pods.prepare(1, exit_code=Exit.FOREIGN)


def test_no_format_leaves_the_data_directory_to_a_restore(pods):
    pods.prepare(0)
    shutil.rmtree(pods.claim(0))
    pods.prepare(0, "--no-format")
    before = pods.config(0)
    pods.prepare(0, "--no-format")
    assert pods.config(0) == before
    assert not (pods.claim(0) / "data").exists()


def test_a_chunkserver_gets_no_key_of_the_authority_and_no_claim_of_a_metaserver(pods):
    pods.prepare(0)
    pods.prepare(3, role="chunkserver")
    assert pods.config(3)["host"] == "node"
    assert not (pods.claim(3) / "identity/authority.key").exists()
    assert "belongs to a metaserver" in pods.prepare(0, role="chunkserver", exit_code=Exit.FOREIGN)


@pytest.mark.parametrize(
    ("settings", "exit_code", "message"),
    [
        ("[]", Exit.USAGE, "not a JSON object"),
        ('{"replica": 2}', Exit.CONFIG, "there is no key 'replica'"),
        ('{"replicas": 20}', Exit.CONFIG, "replicas must be 1 to 9"),
        ('{"readiness": "x"}', Exit.CONFIG, "readiness must be HOST:PORT"),
        ('{"server": 1}', Exit.CONFIG, "remove server"),
    ],
)
def test_bad_settings_can_be_corrected(pods, settings, exit_code, message):
    assert message in pods.prepare(0, f"--settings={settings}", exit_code=exit_code)
    assert "is a founder" in pods.prepare(0, '--settings={"trash": "2h"}')
    assert pods.config(0)["trash"] == "2h"


def test_an_address_that_is_not_the_pods_records_nothing(pods):
    pods.addresses[0] = "0.0.0.0:7000"
    assert "clusterDomain" in pods.prepare(0, exit_code=Exit.CONFIG)
    assert not pods.api.stored


def test_only_a_complete_identity_of_a_client_is_adopted(pods):
    pods.prepare(0)
    for directory in (pods.claim(0) / "identity", pods.directory / "missing"):
        output = run("pod", "client", pods.source, "--identity", directory, exit_code=Exit.CONFIG)
        assert "has no identity of a client" in output


def probe(port):
    try:
        with closing(HTTPConnection("127.0.0.1", port)) as connection:
            connection.request("GET", "/ready")
            return connection.getresponse().status
    except OSError:
        return 0


@pytest.fixture
def serve(pods):
    """Prepare a pod and run its server. Returns the process and the port of its probe."""
    with ExitStack() as stack:

        def start(number, role="metaserver"):
            (port,) = free_ports(1)
            pods.prepare(number, f'--settings={{"readiness": "{port}"}}', role=role)
            command = [*TIDEFS, role, "--config", pods.directory / f"{number}.toml"]
            process = stack.enter_context(subprocess.Popen(command))
            stack.callback(process.kill)
            wait_until(lambda: probe(port))
            return process, port

        yield start


@pytest.mark.full
def test_servers_are_ready_only_with_a_majority(serve):
    _, first = serve(0)
    _, chunkserver = serve(3, "chunkserver")
    assert (probe(first), probe(chunkserver)) == (503, 503)
    second, port = serve(1)
    wait_until(lambda: {probe(one) for one in (first, port, chunkserver)} == {200})
    second.kill()
    wait_until(lambda: {probe(one) for one in (first, chunkserver)} == {503})


@pytest.mark.full
def test_the_enrolment_of_the_driver_needs_only_a_majority_of_the_founders(pods, serve):
    serve(0)
    serve(1)
    run("pod", "admin", pods.source, "--secret=cluster", "--driver-secret=driver")
    assert pods.api.data("driver")


@pytest.mark.full
def test_the_driver_is_enrolled_once_and_a_running_cluster_is_not_founded_again(
    pods, serve, monkeypatch
):
    pods.source = pods.addresses[0]
    serve(0)
    admin = ["pod", "admin", pods.source, "--secret=cluster", "--driver-secret=driver"]
    assert "enrolled the CSI driver" in run(*admin)
    files = pods.api.data("driver")
    assert "has the identity" in run(*admin)
    pods.api.before["GET"] = [lambda: None, lambda: (404, {"message": "not found yet"})]
    assert "another pod has stored" in run(*admin)
    assert pods.api.data("driver") == files
    (machine,) = (line.split()[0] for line in run("access", "list", pods.source).splitlines())

    with monkeypatch.context() as patch:
        patch.setenv("XDG_CONFIG_HOME", str(pods.directory / "driver"))
        for name, content in files.items():
            (pods.directory / name).write_bytes(content)
        run("pod", "client", pods.source, "--identity", pods.directory)
        run("volume", "list", pods.source)
        run("access", "remove", pods.source, machine, exit_code=Exit.FAILURE)

    stored = pods.api.stored.pop("cluster")
    pods.api.before["GET"] = [lambda: None, lambda: pods.api.stored.update(cluster=stored)]
    assert "the Secret cluster is missing, but localhost runs" in pods.prepare(1)
    assert pods.formatted(1)["joining"]


@pytest.mark.full
def test_the_secret_of_the_driver_drops_a_retired_authority(pods, serve):
    pods.source = pods.addresses[0]
    serve(0)
    admin = ["pod", "admin", pods.source, "--secret=cluster", "--driver-secret=driver"]
    run(*admin)
    before = pods.api.data("driver")
    run("access", "replace-authority", pods.source, "--yes", "--force")  # no driver runs
    assert "renewed it" in run(*admin)
    after = pods.api.data("driver")
    assert after["authority.pem"] == (pods.claim(0) / "identity/authority.pem").read_bytes()
    assert before["authority.pem"] not in after["authority.pem"]
    assert holder_of(after["certificate.pem"]) == holder_of(before["certificate.pem"])
