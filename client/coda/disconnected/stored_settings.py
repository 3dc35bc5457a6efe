"""The one ``Settings`` record of the journal, which the log and its sender share. Does no I/O."""

from msgspec.structs import replace

from ....fs.codec import pack
from ....metaserver.state.kv import KeyValue
from ..tree import records
from ..tree.records import Settings
from ..tree.tree import decoded


class StoredSettings:
    """The record, decoded once."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv
        packed = kv.get(records.SETTINGS)
        self.value: Settings = Settings() if packed is None else decoded(Settings, packed)

    def update(self, **fields: int) -> None:
        """Change fields, with the next commit."""
        self.value = replace(self.value, **fields)
        self._kv.put(records.SETTINGS, pack(self.value))
