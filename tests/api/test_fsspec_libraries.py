"""What zarr, UPath, ``fsspec.generic`` and fsspec's caches need from the file system."""

import gzip
import io
import pickle
import subprocess
import sys
from itertools import pairwise

import fsspec
import pytest
import tidefs
from fsspec.compression import compr
from fsspec.generic import rsync
from tidefs.tests.api.urls import address_of
from tidefs.tests.capabilities import required_module
from upath import UPath

pytestmark = [pytest.mark.smoke, pytest.mark.usefixtures("fsspec_instances")]


def test_pipe_creates_directories_unless_that_is_switched_off(url, root, fs):
    tide, strict = fsspec.url_to_fs(url)[0], fsspec.url_to_fs(url, auto_mkdir=False)[0]
    for refuse in (tide.touch, lambda path: strict.pipe(path, b"")):
        with pytest.raises(FileNotFoundError):
            refuse(f"{root}/c/0/1")
    tide.pipe(f"{root}/c/0/1", b"chunk")
    assert fs.read_bytes("c/0/1") == b"chunk"


def test_the_text_of_a_upath_names_its_file(url, root, live):
    top = UPath(url)
    (top / "old").write_text("text")
    path = (top / "old").rename(f"{url}/a #b")
    assert (str(path), str(path.relative_to(top))) == (f"{url}/a #b", "a #b")
    assert [*top.iterdir()] == [path] == [UPath(str(path))] == [pickle.loads(pickle.dumps(path))]
    for one in (path, UPath(f"tidefs://{path.path}", source=str(live.directory))):
        with fsspec.open(str(one), **one.storage_options) as file:
            assert file.read() == b"text"
    assert str(UPath(url, volume="data")) == f"tidefs://{root}"


def test_rsync_goes_in_across_and_out(url, fs, tmp_path):
    (tmp_path / "in/run[2]/empty").mkdir(parents=True)
    (tmp_path / "in/run[2]/a*").write_text("data")
    fs.mkdir("a")
    fs.put("a/extra", b"")
    other = url.replace("127.0.0.1", "localhost")
    stations = [f"{tmp_path}/in", f"{url}/a", f"{url}/b/", f"{other}/c", f"{tmp_path}/out"]
    for source, target in pairwise(stations):
        assert len(rsync(source, target, delete_missing=True, on_error="raise")) == 1
        assert not rsync(source, target)
    assert {one.name for one in (tmp_path / "out").rglob("*")} == {"run[2]", "empty", "a*"}
    assert (tmp_path / "out/run[2]/a*").read_text() == "data"


@pytest.mark.parametrize("compression", [None, "gzip", "bz2", "xz", "zip"])
@pytest.mark.parametrize("encoding", ["utf-16", "utf-32", "utf-8-sig"])
def test_compressed_text_is_that_of_a_local_file(compression, encoding, url, tmp_path):
    def written(files, path):
        with files.open(path, "w", encoding=encoding, compression=compression) as file:
            file.write("tide")
        with files.open(path, "rb") as raw, compr[compression](raw, mode="r") as file:
            return file.read()

    with (
        (tmp_path / "file").open("wb") as raw,
        io.TextIOWrapper(compr[compression](raw, mode="w"), encoding) as file,
    ):
        file.write("tide")
    with fsspec.open(tmp_path / "file", compression=compression) as file:
        assert written(*fsspec.url_to_fs(f"{url}/file")) == file.read()


def test_a_sparse_file_is_compressed(url, fs, tmp_path):
    (tmp_path / "zeros").write_bytes(bytes(200_000))
    fsspec.url_to_fs(url)[0].put_file(tmp_path / "zeros", f"{url}/file", compression="gzip")
    assert gzip.decompress(fs.read_bytes("file")) == bytes(200_000)


@pytest.mark.full  # only that tier has numpy
def test_an_array_of_dates_is_written_as_its_bytes(url, fs):
    np = required_module("numpy")
    dates = np.arange(6).astype("datetime64[s]").reshape(2, 3)
    with fsspec.open(f"{url}/new", "wb") as new, fs.open("raw", "wb", 0) as raw:
        assert new.write(dates) == raw.write(dates) == dates.nbytes
    fs.put("put", dates)
    assert {*map(fs.read_bytes, ["new", "raw", "put"])} == {dates.tobytes()}


@pytest.fixture(scope="module")
def volumes(live):
    for name in ("one", "two"):
        live.call("volume", "create", live.directory, name)
        with tidefs.connect(live.directory, volume=name) as fs:
            fs.put("file", name.encode())
    return "one", "two"


@pytest.mark.filterwarnings("ignore:unclosed.*tidefs-:ResourceWarning")  # of blockcache itself
@pytest.mark.parametrize("kind", ["simplecache", "filecache", "blockcache"])
@pytest.mark.parametrize("same_names", [False, True])
def test_a_cache_keeps_volumes_apart(kind, same_names, volumes, live, tmp_path):
    url = f"{kind}::tidefs://{address_of(live)}/file"
    cache = {"cache_storage": str(tmp_path), "same_names": same_names, "skip_instance_cache": True}
    for name in volumes * 2:
        with fsspec.open(url, tidefs={"volume": name}, **{kind: cache}) as file:
            assert file.read() == name.encode()


def test_a_cache_of_a_wrapper_keeps_volumes_apart(volumes, live, tmp_path):
    for name in volumes:
        tide = fsspec.filesystem("tidefs", source=live.directory, volume=name)
        wrapper = fsspec.filesystem("dir", path="/", fs=tide)
        cache = fsspec.filesystem("simplecache", fs=wrapper, cache_storage=str(tmp_path))
        assert cache.cat_file("file") == name.encode()
    other = fsspec.filesystem("filecache", target_protocol="memory", cache_storage=str(tmp_path))
    assert other.storage == [str(tmp_path)]


def test_a_cache_that_imports_tidefs_finds_its_files_without_a_connection(volumes, live, tmp_path):
    for name in volumes:
        options = {"target_protocol": "tidefs", "cache_storage": str(tmp_path)}
        options["target_options"] = {"source": address_of(live), "volume": name}
        fsspec.filesystem("filecache", **options).open("/file").close()
    program = f"""import fsspec
cache = fsspec.filesystem("filecache", **{options})
print(cache.open("/file").read().decode(), cache.fs._connection)"""
    assert subprocess.check_output([sys.executable, "-c", program]) == b"two None\n"
