"""Draws the round trip and the bandwidth of each client's link, and changes them during a run."""

import random
from collections.abc import Callable
from math import exp, log
from typing import NamedTuple

import trio

from .cluster import Cluster
from .options import Options
from .slow_link import SlowLink

ROUND_TRIPS_S = (0.005, 0.02, 0.15, 0.6, 1.5)
RATES_BYTES_PER_S = (125_000, 125_000, 1_250_000, 12_500_000)
UPLINKS_BYTES_PER_S = (16_000, 16_000, 50_000, 125_000)
"""For the option ``slow_link``. This bandwidth never changes."""
CHANGES_IN = 0.5
"""The share of links that change while faults are injected."""
STEADY_S = (2.0, 30.0)
"""The shortest and the longest time between two changes."""


class Quality(NamedTuple):
    """The properties of a link. The default is the servers' own network."""

    round_trip_s: float = 0.0
    bytes_per_s: int = 100_000_000

    def time_s(self, round_trips: int, size: int = 0) -> float:
        """The duration of so many requests in a row, which carry ``size`` bytes in all."""
        return round_trips * self.round_trip_s + size / self.bytes_per_s

    def __str__(self) -> str:
        return f"{self.round_trip_s * 1000:.0f} ms, {self.bytes_per_s / 125_000:.1f} Mbit/s"


def draw_quality(chance: random.Random) -> Quality:
    return Quality(_draw(chance, ROUND_TRIPS_S), round(_draw(chance, RATES_BYTES_PER_S)))


def _draw(chance: random.Random, values: tuple[float, ...]) -> float:
    """One of the values, or a log-uniform value in their range."""
    if chance.random() < 0.5:
        return chance.choice(values)
    least, most = min(values), max(values)
    return least * exp(chance.uniform(0, log(most / least)))


class Links:
    """The links of all clients. Each has its own random stream."""

    def __init__(self, cluster: Cluster, options: Options) -> None:
        self._cluster = cluster
        self._links = cluster.network.slow_links
        hosts = [client.host for client in cluster.clients]
        self._narrow = hosts[0] if options.slow_link else None
        if self._narrow is not None:
            rate = random.Random(f"{cluster.seed} link").choice(UPLINKS_BYTES_PER_S)
            self._links[self._narrow] = SlowLink(cluster.network, self._narrow, rate)
        self._chances = {
            host: random.Random(f"{cluster.seed} {host} link")
            for host in hosts
            if options.random_links
        }
        for host, chance in self._chances.items():
            self._links.setdefault(host, SlowLink(cluster.network, host, Quality().bytes_per_s))
            self._set(host, draw_quality(chance))

    def quality(self, host: str) -> Quality:
        link = self._links.get(host)
        return Quality() if link is None else Quality(link.round_trip_s, link.up.bytes_per_s)

    def worst(self) -> Quality:
        """The longest round trip and the least bandwidth of all links."""
        round_trips, rates = zip(Quality(), *map(self.quality, self._links), strict=True)
        return Quality(max(round_trips), min(rates))

    def vary(self, nursery: trio.Nursery, must_stay: Callable[[str], bool]) -> None:
        """Change some of the links until the nursery is cancelled. ``must_stay``: whether a host
        needs its present link to survive another fault."""
        for host, chance in self._chances.items():
            if chance.random() < CHANGES_IN:
                nursery.start_soon(self._vary, host, must_stay)

    def make_fast(self) -> None:
        """Move the clients to the servers' network, where every mount must become connected."""
        for host in self._chances:
            self._set(host, Quality())

    async def _vary(self, host: str, must_stay: Callable[[str], bool]) -> None:
        chance = self._chances[host]
        while True:
            await trio.sleep(chance.uniform(*STEADY_S))
            if not must_stay(host):
                self._set(host, draw_quality(chance))

    def _set(self, host: str, quality: Quality) -> None:
        link = self._links[host]
        link.round_trip_s = quality.round_trip_s
        if host != self._narrow:
            link.up.bytes_per_s = link.down.bytes_per_s = quality.bytes_per_s
        self._cluster.trace.note("fault", f"the link of {host} has {self.quality(host)}")
