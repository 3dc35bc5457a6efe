"""The registry of campaigns."""

import argparse
from collections.abc import Callable

Campaign = Callable[[argparse.Namespace], None]
CAMPAIGNS: dict[str, Campaign] = {}
"""Campaigns by function name; the docstring is the help text."""


def campaign(function: Campaign) -> Campaign:
    """Register a campaign."""
    CAMPAIGNS[function.__name__] = function
    return function
