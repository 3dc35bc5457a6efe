"""A file as an editor saves it gives the text of a clean one, or an error."""

import pytest
from tidefs.fs.errors import TideError
from tidefs.fs.process.config import Config, load
from tidefs.fs.text_files import decode_text

CLEAN = 'name = "café"\n\n# end\n'


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"])
def test_marks_and_line_ends_do_not_matter(encoding):
    for marks in ("\ufeff", "\ufeff\ufeff"):
        for end in ("\n", "\r\n", "\r", "\r\r\n"):
            assert decode_text((marks + CLEAN.replace("\n", end)).encode(encoding)) == CLEAN


@pytest.mark.parametrize(
    "data",
    [CLEAN.encode("cp1252"), 'name = "a"'.encode("utf-16-le"), CLEAN.encode("utf-16")[:-1]],
    ids=["windows-1252", "utf-16 without a mark", "truncated utf-16"],
)
def test_another_encoding_is_named_as_the_cause(data, tmp_path):
    (tmp_path / "file").write_bytes(data)
    with pytest.raises(TideError, match="file: is not UTF-8 text: save it as UTF-8"):
        load(tmp_path / "file", Config)
