"""A client whose requests the leader measures."""

from tidefs.client.client import Identity, open_client
from tidefs.client.options import parse_options
from tidefs.fs.messages.access import OWNER
from tidefs.fs.messages.hello import CLIENT
from tidefs.fs.ports.network import Principal
from tidefs.tests.fuzz.cluster import CLUSTER, LEADER


async def mount(cluster, host, options):
    ports = cluster.ports(host, Principal(CLUSTER, CLIENT, OWNER))
    identity = Identity([LEADER], host, 42)
    return await open_client(ports, identity, parse_options([options]), cluster.nursery)
