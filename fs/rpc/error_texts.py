"""Errors in protocol version 1, which has no data fields: the text of an error carries the data.

No other module reads the text of an error, or has to give the text a particular form. Pure.
"""

import re

from ..errors import Code, ErrorData, TideError
from ..messages.refusals import NEEDS_FULL_ACCESS, NEEDS_OWNER

_FULL_DISK = "no space left"
_SERVERS = re.compile(r"[0-9a-f]{1,16}(,[0-9a-f]{1,16})*")
_TOKEN = re.compile(r"[0-9]{1,19}")


def text_with_data(error: TideError, length_max: int) -> str:
    """The detail to send. The peer reads a token or server ids after the last colon."""
    data = error.data
    end = f" ({_FULL_DISK})" if data.is_disk_full else ""
    if data.failed_servers:
        end += ": " + ",".join(f"{server:016x}" for server in data.failed_servers)
    elif data.token:
        end += f": {data.token}"
    return error.detail[: max(0, length_max - len(end))] + end


def data_from_text(code: Code, text: str) -> tuple[str, ErrorData]:
    """Split a received text into the detail and the data."""
    start, _, end = text.rpartition(": ")
    if code is Code.FENCED and _TOKEN.fullmatch(end):
        return text, ErrorData(token=int(end))
    if code is Code.REPLICA_FAILED and _SERVERS.fullmatch(end):
        servers = tuple(int(name, 16) for name in end.split(","))
        return start, ErrorData(failed_servers=servers, is_disk_full=_FULL_DISK in start)
    if code is Code.WRONG_ROLE:
        return text, ErrorData(lacks_access=text.startswith((NEEDS_FULL_ACCESS, NEEDS_OWNER)))
    if code is Code.SESSION_EXPIRED:
        return text, ErrorData(is_evicted=text.endswith("evicted by an administrator"))
    return text, ErrorData(crosses_volumes=code is Code.CROSS_DEVICE and text.startswith("inode "))
