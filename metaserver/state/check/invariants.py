"""The check of the state: everything that must hold between its tables.

Each table is read in order, and memory does not grow with the number of files. So the check of a
state that does not change meanwhile, as a transaction sees it, may take as long as it has to.
"""

from collections.abc import Iterator

from ....fs.ids import ROOT
from ..queries import Queries
from ..tables.catalog import Tables
from .chunks import check_chunks
from .derived import check_derived
from .files import Files
from .finding import Finding, found
from .links import check_links
from .locks import lock_findings
from .sessions import check_sessions
from .snapshots import check_snapshots
from .tally import Tally
from .trash import check_trash
from .usage import Usage
from .volumes import check_volumes


def check(state: Queries) -> list[str]:
    """Every finding, in words; none when the state is consistent."""
    return [str(finding) for finding in findings(state.tables)]


def findings(tables: Tables) -> Iterator[Finding]:
    """Every finding. The tables must not change meanwhile."""
    names, usage = Tally(tables.totals.next_inode), Usage()
    yield from Files(tables, names, usage).findings()
    yield from check_links(tables, names)
    yield from check_chunks(tables, usage)
    yield from usage.compare(tables)
    yield from check_derived(tables)
    yield from check_volumes(tables)
    yield from (found("snapshots", words) for words in check_snapshots(tables))
    yield from check_trash(tables)
    yield from check_sessions(tables)
    yield from (found("locks", words) for words in lock_findings(tables))
    if tables.totals.cluster and tables.inodes.get(ROOT) is None:
        yield found("the root directory", "it is gone")
