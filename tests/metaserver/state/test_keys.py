"""Each kind of record has a prefix of its own."""

from collections import Counter

from tidefs.metaserver.state import keys


def test_no_prefix_is_used_twice():
    prefixes = [
        value for name, value in vars(keys).items() if name.isupper() and name != "NUMBER_MAX"
    ]
    assert [prefix for prefix, count in Counter(prefixes).items() if count > 1] == []
