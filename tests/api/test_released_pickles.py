"""Objects that a program has stored with an earlier release still load."""

import os
import pickle
import subprocess
import sys

import fsspec
import pytest
import tidefs
from tidefs.tests.live_cluster import LiveCluster
from tidefs.tests.released.source import unpack

STORE = """import pickle, sys, fsspec, tidefs
from tidefs.deploy.files.fsspec_file_system import TideFileSystem
source, root, release = sys.argv[1:]
assert tidefs.__version__.startswith(release)
with tidefs.connect(source) as fs:
    fs.mkdir(root)
with tidefs.connect(source, root=root) as fs:
    watch = fs.watch("/")
    fs.mkdir("directory")
    status, tide = fs.put("file", b"data"), TideFileSystem(source)
    results = status, next(watch), next(fs.scandir("/")), tidefs.ConflictError()
    of_fsspec = tide, tide.to_json(), tide.get_mapper(root), tide.open(f"{root}/file")
    pickle.dump((fs, results, of_fsspec), sys.stdout.buffer)
"""


@pytest.mark.parametrize("release", ["0.3", "0.4", "0.5", "0.6"])
def test_the_objects_of_an_earlier_release_load(release, embedded, fsspec_instances):
    old, root = LiveCluster(embedded.directory, unpack(release)), "/top"
    old.up("--chunkservers", 1)
    environment = {**os.environ, "PYTHONPATH": str(old.release)}
    command = [sys.executable, "-P", "-c", STORE, old.directory, root, release]
    stored = subprocess.check_output(command, env=environment)
    embedded.down()
    embedded.up()

    fs, results, of_fsspec = pickle.loads(stored)
    assert [*map(type, results)] == [
        tidefs.Stat,
        tidefs.Event,
        tidefs.DirEntry,
        tidefs.ConflictError,
    ]
    with fs:
        assert fs.stat("file").version == results[0].version
    tide, as_json, mapper, file = of_fsspec
    for one in tide, fsspec.AbstractFileSystem.from_json(as_json):
        assert one.cat(f"{root}/file") == b"data"
    with file:
        assert mapper["file"] == file.read() == b"data"
