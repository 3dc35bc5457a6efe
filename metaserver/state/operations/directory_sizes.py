"""The propagation of directory sizes to ancestors (``tables/usage_counting.py``)."""

from ....fs.replicated_limits import PROPAGATED_AT_ONCE
from ..effects import Context
from ..entries import PropagateSizes
from ..tables.catalog import Tables
from .registry import unconditional


@unconditional(PropagateSizes)
def propagate_sizes(tables: Tables, request: PropagateSizes, context: Context) -> None:
    """Apply ``PropagateSizes``."""
    tables.sizes.propagate(PROPAGATED_AT_ONCE)
