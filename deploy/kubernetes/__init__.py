"""Runs TideFS in Kubernetes: the Helm chart, the image, and the preparation of the chart's pods.

`tidefs pod` prepares a pod in its init container. Pods start in any order, so a step that depends
on another pod is repeated. A server's formatted volume claim determines its cluster and its id. An
empty claim gets a new id, unless it is the first claim of a founding metaserver: a metaserver that
returned without its log could vote twice. The pods of the CSI driver (`csi/`) never receive the key
of the certificate authority.

Begin with `servers.py`, which prepares a server, and `cluster_secret.py`, the Secret in which the
pods record their cluster. The chart is in `chart/`.
"""
