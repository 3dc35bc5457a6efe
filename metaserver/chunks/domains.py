"""Failure domains: which copies of a chunk would be lost together. Pure.

Servers with the same value of one label, by default ``rack``, are in one domain. A server without
that label shares its domain with nobody, as far as is known. After domains, hosts are kept apart.
"""

from collections.abc import Iterable
from typing import NamedTuple


class Site(NamedTuple):
    """Where a copy is, or may go. An empty domain is not known."""

    domain: str
    host: str


class Spread(NamedTuple):
    """How well copies are separated: more is better, domains count first."""

    domains: int
    hosts: int


def spread_of(sites: Iterable[Site]) -> Spread:
    """How many domains and hosts these copies are in."""
    all_sites = list(sites)
    known = {site.domain for site in all_sites if site.domain}
    unknown = sum(not site.domain for site in all_sites)
    return Spread(len(known) + unknown, len({site.host for site in all_sites}))
