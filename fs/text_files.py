"""Decodes the text files that people edit, in the forms in which editors and shells save them."""

import codecs
import re

_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32"),  # begins like the mark of UTF-16
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)


def decode_text(data: bytes, *, strict: bool = True) -> str:
    """The text in UTF-8, or in the encoding of its byte order mark. The result has no such mark,
    and its lines end with LF.

    Raises UnicodeError for another encoding, such as Windows-1252 or UTF-16 without a mark. Without
    ``strict``, each invalid sequence becomes U+FFFD instead.
    """
    encoding = next((name for mark, name in _MARKS if data.startswith(mark)), "utf-8")
    text = data.decode(encoding, "strict" if strict else "replace")
    if strict and "\0" in text:
        raise UnicodeError("it contains NUL characters, like UTF-16 without a byte order mark")
    return re.sub(r"\r*\n|\r", "\n", text.lstrip("\ufeff"))
