"""Samples in the text format of Prometheus, version 0.0.4.

Importing this module imports ``prometheus_client``, which takes 50 ms: import it only for use.
"""

from collections.abc import Iterable, Iterator

from prometheus_client import CollectorRegistry, Metric, generate_latest
from prometheus_client.utils import floatToGoString

from ..messages.monitoring import Sample
from .catalog import PREFIX, help_of, type_of


class _Family(CollectorRegistry):
    """A registry with one metric."""

    def __init__(self, metric: Metric) -> None:
        super().__init__()
        self._metric = metric

    def collect(self) -> Iterable[Metric]:
        return [self._metric]


def exposition(samples: Iterable[Sample]) -> Iterator[bytes]:
    """The text, one metric at a time, so that the caller can let other tasks run."""
    by_name: dict[str, list[Sample]] = {}
    for sample in samples:
        by_name.setdefault(sample.name, []).append(sample)
    for name, family in by_name.items():
        # generate_latest appends "_total" to the name of a counter.
        metric = Metric(PREFIX + name.removesuffix("_total"), help_of(name), type_of(name))
        for sample in family:
            _add(metric, sample)
        yield generate_latest(_Family(metric))


def _add(metric: Metric, sample: Sample) -> None:
    name = PREFIX + sample.name
    labels = {key: _as_utf8(value) for key, value in sample.labels.items()}
    if not sample.buckets:
        metric.add_sample(name, labels, sample.value)
        return
    for bound, count in sample.buckets:
        text = floatToGoString(bound)  # type: ignore[no-untyped-call]
        metric.add_sample(f"{name}_bucket", {**labels, "le": text}, count)
    metric.add_sample(f"{name}_sum", labels, sample.value)
    metric.add_sample(f"{name}_count", labels, sample.buckets[-1][1])


def _as_utf8(value: str) -> str:
    """Bytes of a path that are not UTF-8 become ``\\xNN``: Prometheus rejects a scrape with one."""
    return value.encode(errors="surrogateescape").decode(errors="backslashreplace")
