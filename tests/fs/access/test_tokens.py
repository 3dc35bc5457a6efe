"""Parsing of tokens that users copy and paste."""

import pytest
from tidefs.fs.access.tokens import new_token, parse_token
from tidefs.fs.errors import TideError
from tidefs.fs.tls.certificates import new_authority


def test_an_incompletely_copied_token_is_rejected():
    token = new_token(b"0123456789", new_authority("test").certificate)
    assert parse_token(str(token)) == token
    assert parse_token(str(token).upper()) == token
    for wrong in (str(token)[:-1], str(token)[1:], f"{token}a", "nothing of the kind", ""):
        with pytest.raises(TideError) as caught:
            parse_token(wrong)
        assert "copy the whole line" in caught.value.detail
