"""Failure domains: which replicas of a chunk can be lost together. Pure.

Servers with the same value of one label, by default ``rack``, form a domain. A server without that
label counts as a domain of its own. Replicas are spread across domains first, then across hosts.
"""

from collections.abc import Iterable
from typing import NamedTuple


class Site(NamedTuple):
    """The domain and host of a replica or a candidate server. An empty domain is unknown."""

    domain: str
    host: str


class Spread(NamedTuple):
    """How well replicas are separated. Greater is better, and domains are compared first."""

    domains: int
    hosts: int


def spread_of(sites: Iterable[Site]) -> Spread:
    """Count the distinct domains and hosts of these sites."""
    all_sites = list(sites)
    known = {site.domain for site in all_sites if site.domain}
    unknown = sum(not site.domain for site in all_sites)
    return Spread(len(known) + unknown, len({site.host for site in all_sites}))
