"""fsspec's own tests of a file system, and libraries that use fsspec, against a real cluster."""

import subprocess
import sys
from pathlib import Path

import fsspec
import pytest
from fsspec.tests import abstract


@pytest.fixture(scope="module")
def tide(live):
    """The suite creates files in missing directories, as fsspec's local file system also does only
    with ``auto_mkdir``."""
    made = fsspec.filesystem("tidefs", source=live.directory, auto_mkdir=True)
    yield made
    made.connection.close()
    made.clear_instance_cache()


class Fixtures(abstract.AbstractFixtures):
    @pytest.fixture
    def fs(self, tide):
        return tide

    @pytest.fixture
    def fs_path(self, tide, tmp_path):
        tide.mkdir(f"/{tmp_path.name}")
        return f"/{tmp_path.name}"


class TestCopy(abstract.AbstractCopyTests, Fixtures):
    pass


class TestGet(abstract.AbstractGetTests, Fixtures):
    pass


class TestPut(abstract.AbstractPutTests, Fixtures):
    pass


class TestOpen(abstract.AbstractOpenTests, Fixtures):
    pass


class TestPipe(abstract.AbstractPipeTests, Fixtures):
    pass


def test_pandas_pyarrow_duckdb_and_dask_exchange_parquet(url, fs):
    """The program runs in a process of its own, which never imports tidefs itself."""
    program = Path(__file__).with_name("parquet_program.py")
    done = subprocess.run(
        [sys.executable, "-P", program, url], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    for name in ("pandas", "pyarrow", "duckdb"):
        assert fs.read_range(f"{name}.parquet", 0, 4) == b"PAR1"
