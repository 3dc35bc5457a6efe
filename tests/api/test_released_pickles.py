"""Objects that a program has stored with release 0.3 still load."""

import os
import pickle
import subprocess
import sys

import fsspec
import tidefs
from tidefs.tests.released.source import unpack

STORE = """import pickle, sys, fsspec, tidefs
from tidefs.deploy.files.fsspec_file_system import TideFileSystem
assert tidefs.__version__.startswith("0.3")
source, root = sys.argv[1:]
with tidefs.connect(source, root=root) as fs:
    watch = fs.watch("/")
    fs.mkdir("directory")
    status, tide = fs.put("file", b"data"), TideFileSystem(source)
    results = status, next(watch), next(fs.scandir("/")), tidefs.ConflictError()
    of_fsspec = tide, tide.to_json(), tide.get_mapper(root), tide.open(f"{root}/file")
    pickle.dump((fs, results, of_fsspec), sys.stdout.buffer)
"""


def test_the_objects_of_release_0_3_load(live, root, tmp_path, fsspec_instances):
    environment = {**os.environ, "PYTHONPATH": str(unpack("0.3", tmp_path))}
    command = [sys.executable, "-P", "-c", STORE, live.directory, root]
    fs, results, of_fsspec = pickle.loads(subprocess.check_output(command, env=environment))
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
