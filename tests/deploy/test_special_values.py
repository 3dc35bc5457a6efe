"""The servers accept each special value that the manual gives for a configuration key."""

import re

import pytest
import tidefs
from tidefs.chunkserver.config import ChunkserverConfig
from tidefs.fs.errors import TideError
from tidefs.fs.process.config import parse
from tidefs.metaserver.config import MetaserverConfig
from tidefs.tests.docs.pages import text_of

COMMON = 'cluster = "c"\nserver = 1\ndata = "/d"\nlisten = ["unix:/s"]\n'
REQUIRED = {MetaserverConfig: COMMON, ChunkserverConfig: COMMON + 'metaservers = ["unix:/m"]\n'}
ROWS = re.findall(
    r"^\| `(\w+)` \| .*? \| (.*) \|$", text_of("docs/reference/configuration.md"), re.M
)
ZERO = r"(?<!not be )(?<!Port )(?<![\w.])0s?(?![\w.]\w)|Like `backup_max_age`"
ZERO_KEYS = sorted({key for key, meaning in ROWS if re.search(ZERO, meaning)})


def loaded(key, literal):
    """The values of a key in each server that has it."""
    values = []
    for kind, required in REQUIRED.items():
        if key in kind.__struct_fields__:
            config = parse(f"{required}{key} = {literal}", "file", kind)
            config.check("file")
            values.append(getattr(config, key))
    return set(values)


@pytest.mark.parametrize("literal", ["0", '"0"'])
def test_zero_is_accepted_wherever_it_has_a_meaning(literal):
    assert {"backup_max_age", "trash", "scrub", "lock_protection"} < {*ZERO_KEYS}
    for key in ZERO_KEYS:
        assert loaded(key, literal) == {0}, key


def test_zero_is_refused_by_name_where_the_manual_forbids_it():
    for key in (key for key, meaning in ROWS if "Must not be 0" in meaning):
        with pytest.raises(TideError, match=f"{key} must be at least"):
            loaded(key, "0")


def test_empty_values_ports_and_home_directories_are_accepted(monkeypatch):
    for key in (key for key, meaning in ROWS if "Empty" in meaning):
        assert loaded(key, '""') == {""}, key
    for key in (
        key for key, meaning in ROWS if "`PORT`" in meaning or "form of `metrics`" in meaning
    ):
        assert loaded(key, "9100") == loaded(key, '"9100"') == {"9100"}, key
    monkeypatch.setenv("HOME", "/home/ann")
    assert loaded("disk_table", '"~/table"') == {"/home/ann/table"}


@pytest.mark.parametrize("key", ["trash", "backup_pin", "backup_max_age", "file_backup_max_age"])
def test_a_retention_in_minutes_or_months_is_refused(key):
    with pytest.raises(TideError, match=f"'{key}'.*write 1min or 30d"):
        loaded(key, '"1m"')


@pytest.mark.ci
def test_a_cluster_works_with_all_these_keys_at_zero(make_cluster, stage):
    keys = {*ZERO_KEYS} & {*MetaserverConfig.__struct_fields__}
    cluster = make_cluster(**dict.fromkeys(keys, 0))
    with tidefs.connect(cluster.directory) as fs:
        fs.put("file", b"x" * 100_000)
        cluster.call("backup", "create", cluster.directory, stage / "backup")
        fs.remove("file")
        assert not fs.exists(".trash")
    assert not [alert for alert in cluster.healthy()["alerts"] if "BACKUP" in alert["name"]]
