"""The messages and services of the Container Storage Interface, version 1.12.0.

``csi.proto`` and ``LICENSE`` (Apache 2.0) are unchanged files of the CSI authors, from the tag
v1.12.0 of https://github.com/container-storage-interface/spec. ``make csi-spec`` compiles the
definition into ``csi.binpb``, a descriptor set. Unlike generated Python code, a descriptor set
works with every version of protobuf.

Each message is an attribute of this module, such as ``spec.CreateVolumeRequest``.
"""

from importlib.resources import files
from typing import Any

from google.protobuf import descriptor_pb2, message_factory, timestamp_pb2, wrappers_pb2
from google.protobuf.descriptor_pool import DescriptorPool

_pool = DescriptorPool()
for _imported in (descriptor_pb2, timestamp_pb2, wrappers_pb2):
    _pool.AddSerializedFile(_imported.DESCRIPTOR.serialized_pb)
_compiled = descriptor_pb2.FileDescriptorSet.FromString(
    (files(__name__) / "csi.binpb").read_bytes()
)
_file = _pool.AddSerializedFile(_compiled.file[0].SerializeToString())

METHODS: dict[str, Any] = {
    method.name: method for service in _file.services_by_name.values() for method in service.methods
}
"""The descriptor of each call. The names are unique across the services."""


def __getattr__(name: str) -> Any:
    if name not in _file.message_types_by_name:
        raise AttributeError(f"CSI has no message {name}")
    return message_factory.GetMessageClass(_file.message_types_by_name[name])
