"""Files that libraries leave open, after an error or until the program exits."""

import io
import subprocess
import sys
from contextlib import suppress

import fsspec
import pytest

pytestmark = [pytest.mark.smoke, pytest.mark.usefixtures("fsspec_instances")]


@pytest.fixture
def place(url):
    files, path = fsspec.url_to_fs(f"{url}/file")
    files.pipe(path, b"old")
    return files, path


def run(url, code):
    start = f"import fsspec; url = '{url}/file'; fs, path = fsspec.url_to_fs(url)\n"
    subprocess.run([sys.executable, "-c", start + code], check=True)


def test_a_failed_attempt_does_not_replace_its_retry(place):
    files, path = place
    first = files.open(path, "wb")
    first.write(b"part")
    files.pipe(path, b"good")
    del first
    assert files.cat(path) == b"good"


def test_an_error_before_the_first_write_retains_the_old_file(place):
    files, path = place
    with suppress(UnicodeError), io.TextIOWrapper(files.open(path, "wb"), "ascii") as file:
        file.write("é")
    with pytest.warns(RuntimeWarning, match="never written"):
        files.open(path, "wb")
    assert files.cat(path) == b"old"


def test_moving_the_path_of_an_open_file_warns(place):
    files, path = place
    with files.open(path, "wb"), pytest.warns(RuntimeWarning, match="still open"):
        files.mv(path, f"{path}.final")


def test_buffered_log_records_are_written_at_exit(place, url):
    handler = "handlers.MemoryHandler(9, target=StreamHandler(fs.open(path, 'w')))"
    imports = "from logging import StreamHandler, handlers, root"
    run(url, f"{imports}; root.addHandler({handler}); root.warning('new')")
    assert place[0].cat(place[1]) == b"new\n"


@pytest.mark.full
def test_parquet_files_of_failed_and_unclosed_writers(place, url):
    run(
        url,
        """
import gc, pandas, pyarrow.parquet
frame = pandas.DataFrame({"a": [{}]})
try:
    frame.to_parquet(url)
except NotImplementedError:
    assert fs.cat(path) == b"old"
    frame.astype(str).to_parquet(url)
gc.collect()
table = pyarrow.parquet.read_table(path, filesystem=fs)
writer = pyarrow.parquet.ParquetWriter(path, table.schema, filesystem=fs)
writer.write_table(table)
""",
    )
    assert place[0].cat(place[1])[4:].endswith(b"PAR1")


@pytest.mark.xfail(strict=True, reason="the wrapper calls only close(), as a handler would")
def test_an_error_within_an_unknown_wrapper_retains_the_old_file(place):
    files, path = place
    with suppress(KeyError), files.open(path, "wb") as raw, io.TextIOWrapper(raw) as file:
        file.write("part")
        raise KeyError
    assert files.cat(path) == b"old"


@pytest.mark.full
@pytest.mark.xfail(strict=True, reason="files close at exit, before the globals are finalized")
def test_a_finalizer_writes_during_the_shutdown(place, url):
    kind = "class Writer:\n def __del__(self): self.file.write(b'new'); self.file.close()"
    run(url, f"{kind}\nwriter = Writer(); writer.file = fs.open(path, 'wb')")
    assert place[0].cat(place[1]) == b"new"
