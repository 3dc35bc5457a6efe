"""The chunkservers, after `chunkserver/storage/store.py`.

Each function of this package whose name ends in ``steps`` yields the fault that a step uses up or
None, a description, and the next world.
"""

from .world import Role


def written(replica, offset, data):
    before = replica.data.ljust(offset, b"\0")
    return replica._replace(data=before[:offset] + data + before[offset + len(data) :])


def with_version(replica, version):
    """A write at the earlier version can neither arrive, nor store its end."""
    return replica._replace(version=version, write=None, is_syncing=False)


def copied(target, source):
    data = source.data
    return with_version(target, source.version)._replace(data=data, disk=data, end=source.end)


def replica_steps(world):
    for at, replica in enumerate(world.replicas):
        if replica.is_up:
            for fault, text, after in _steps(replica, world.faults):
                yield fault, f"replica {at} {text}", world.with_replica(at, after)


def _steps(replica, faults):
    if replica.write is not None:
        yield None, "syncs" if replica.is_syncing else "writes", _after_write(replica)
    if replica.fence is not None:
        yield None, "gets the new version", _after_fence(replica)
    if "power" in faults:
        # The end follows its data in the journal, so the data may be durable without it.
        for left in dict.fromkeys(
            (replica.disk, replica.disk.ljust(len(replica.data), b"\0"), replica.data)
        ):
            after = _restarted(replica)._replace(data=left, disk=left)
            yield "power", f"loses power and retains {left}", after
    if "kill" in faults:
        yield "kill", "is killed and restarts", _restarted(replica)
    if "down" in faults:
        role = replica.role if replica.role is Role.ANSWERED else None
        yield "down", "stays down", _restarted(replica)._replace(is_up=False, role=role)


def _restarted(replica):
    role = None if replica.role is Role.ASKED else replica.role
    return replica._replace(write=None, is_syncing=False, fence=None, role=role)


def _after_write(replica):
    write = replica.write
    if write.version != replica.version:
        return replica._replace(write=None)
    if not replica.is_syncing:
        replica = written(replica, write.offset, write.data)
        if write.sync:
            return replica._replace(is_syncing=True)
    else:
        end = max(filter(None, (replica.end, write.end)), default=None)
        replica = replica._replace(disk=replica.data, end=end)
    return replica._replace(write=None, is_syncing=False, has_acknowledged=replica.is_granted)


def _after_fence(replica):
    """A new version is durable at once. It does not sync the data."""
    (version_min, version, cut), replica = replica.fence, replica._replace(fence=None)
    if not version_min <= replica.version < version:
        return replica
    role = Role.FENCED if replica.role is Role.ASKED else replica.role
    replica = with_version(replica, version)._replace(role=role)
    if 0 <= cut < len(replica.data):
        end = None if replica.end and cut < replica.end.length else replica.end
        return replica._replace(data=replica.data[:cut], disk=replica.disk[:cut], end=end)
    return replica
