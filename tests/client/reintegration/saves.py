"""The ways in which editors save a file."""

from tidefs.tests.client.reintegration.merge_table import F, anew, back_up, replace

BACKUP = f"{F}~"
WAYS = {
    "in place": lambda data: [("put", F, data)],
    "replaced": replace,
    "backed up": back_up,
    "anew": anew,
    "backup kept": lambda data: back_up(data)[:2],
    "backup linked": lambda data: [("link", F, BACKUP), *replace(data)],
    "twice": lambda data: [*back_up(b"first"), *back_up(data)],
}
