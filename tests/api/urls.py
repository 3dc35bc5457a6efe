"""The URL of a test cluster."""

from tidefs.deploy.local_cluster import cluster_file
from tidefs.fs.messages.hello import METASERVER


def address_of(cluster):
    """The ``host:port`` of the first metaserver of a LiveCluster."""
    return f"127.0.0.1:{cluster_file.read(cluster.directory).of(METASERVER)[0].port}"
