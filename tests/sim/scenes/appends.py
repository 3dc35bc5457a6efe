"""Appends to the large file of ``slow_laptop.py``."""

import os

from ..harness.user import User
from .slow_laptop import BIG


async def append(user: User, data: bytes) -> None:
    file = await user.open(BIG, os.O_WRONLY | os.O_APPEND)
    await file.write(0, data)
    await file.close()
