# The manual is docs/recipes/kubernetes.md.

image:
  # Required: the image that you have built from deploy/kubernetes/Dockerfile.
  repository: ""
  # Empty: the version of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  # The names of Secrets with registry credentials.
  pullSecrets: []

# The DNS domain of the Kubernetes cluster. It is part of the servers' recorded addresses.
clusterDomain: cluster.local

# true: allow `helm upgrade` while some servers are not ready, at the risk of an outage.
upgradeDegraded: false

# To install only the driver, name an existing TideFS cluster.
existingCluster:
  # The metaservers, each as host:port.
  metaservers: []
  # Required with metaservers: a Secret with authority.pem, certificate.pem and key.pem of a client
  # with unlimited access.
  identitySecret: ""

# For all pods except the two DaemonSets, which run as root.
podSecurityContext:
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001

metaserver:
  # An odd number. After the installation, a change also needs `tidefs cluster add` or `remove`.
  count: 3
  # The claim of each pod. Kubernetes refuses to change these values in an upgrade.
  storage:
    size: 10Gi
    # Empty: the default StorageClass. It must not be a class of this TideFS cluster.
    className: ""
  # Keys of docs/reference/configuration.md.
  config:
    # The replica count with which the cluster is created.
    replicas: 3
    # Pods compete for processors. With the default of 250ms, a busy node causes elections.
    election_timeout: 1s
  # Serve Prometheus metrics on port 9600, without authentication.
  metrics: false
  # Run the pods without their servers, for `tidefs cluster recover` and `tidefs backup restore`.
  paused: false
  # required: one pod on each node. preferred: pods may share a node.
  antiAffinity: required
  resources:
    requests: {cpu: 250m, memory: 512Mi}
  nodeSelector: {}
  tolerations: []
  topologySpreadConstraints: []
  priorityClassName: ""
  podAnnotations: {}

chunkserver:
  # Drain the last chunkserver before you lower the count.
  count: 3
  storage:
    size: 100Gi
    className: ""
  config: {}
  metrics: false
  antiAffinity: required
  resources:
    requests: {cpu: 250m, memory: 256Mi}
  nodeSelector: {}
  tolerations: []
  topologySpreadConstraints: []
  priorityClassName: ""
  podAnnotations: {}

# The pod for `kubectl exec ... -- tidefs COMMAND`. It also enrols the driver.
admin:
  resources:
    requests: {cpu: 10m, memory: 64Mi}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}

csi:
  # false: install only the servers.
  enabled: true
  # Each release in a Kubernetes cluster needs its own driver name.
  driverName: csi.tidefs.io
  # The kubelet's root directory, such as /var/snap/microk8s/common/var/lib/kubelet.
  kubeletDir: /var/lib/kubelet
  logLevel: info
  # File: the kubelet opens all files of a volume to the fsGroup of each pod that mounts it
  # (https://kubernetes-csi.github.io/docs/support-fsgroup.html). Immutable before Kubernetes 1.29.
  fsGroupPolicy: None
  controller:
    count: 1
    resources:
      requests: {cpu: 20m, memory: 128Mi}
    nodeSelector: {}
    tolerations: []
    priorityClassName: system-cluster-critical
    podAnnotations: {}
  # The node driver. The mount service runs on the same nodes.
  node:
    resources:
      requests: {cpu: 10m, memory: 64Mi}
    nodeSelector: {}
    tolerations:
      - operator: Exists
    priorityClassName: system-node-critical
    podAnnotations: {}
  # The mount service runs the clients. Set no memory limit: a killed client breaks its mount.
  mounts:
    resources:
      requests: {cpu: 100m, memory: 256Mi}
    # The directory on each node for the file caches of the modes afs and coda, and the disk cache.
    cacheDir: /var/lib/tidefs/cache
    # The size of the disk cache that the pods of a node share, such as 100GiB. Empty: no disk cache.
    diskCacheSize: ""
    # How long a deleted pod keeps serving the mounts that no successor has taken over.
    stopTimeoutSeconds: 280
  sidecars:
    registry: registry.k8s.io/sig-storage
    provisioner: csi-provisioner:v6.3.0
    resizer: csi-resizer:v2.2.1
    snapshotter: csi-snapshotter:v8.6.0
    registrar: csi-node-driver-registrar:v2.17.0
    livenessProbe: livenessprobe:v2.19.0
    resources:
      requests: {cpu: 10m, memory: 32Mi}

storageClass:
  create: true
  # Empty: the name of the release.
  name: ""
  reclaimPolicy: Delete
  # See docs/reference/csi.md. Kubernetes refuses to change them in an upgrade.
  parameters: {}
  mountOptions: []

snapshots:
  # Needs the snapshot CRDs and the snapshot controller of kubernetes-csi/external-snapshotter.
  enabled: false
  # The name of the VolumeSnapshotClass. Empty: the name of the release.
  className: ""
  deletionPolicy: Delete
