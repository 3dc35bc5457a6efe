"""These tests open hundreds of stores: with few chunk directories, each start is quick."""

import pytest
from tidefs.chunkserver.storage import chunk_format, store


@pytest.fixture(autouse=True)
def _few_directories(monkeypatch):
    monkeypatch.setattr(chunk_format, "DIRECTORIES", 2)
    monkeypatch.setattr(store, "DIRECTORIES", 2)
