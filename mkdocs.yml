# The manual as a searchable site: `make docs`.
site_name: TideFS
site_dir: build/site
theme:
  name: material
  font: false
  features: [content.code.copy, search.highlight]
validation:
  omitted_files: warn
  unrecognized_links: warn
  anchors: warn
markdown_extensions:
  - toc:
      permalink: true
      # The same anchors as on GitHub.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}
  - pymdownx.superfences:
      custom_fences:
        - name: mermaid
          class: mermaid
          format: !!python/name:pymdownx.superfences.fence_code_format
nav:
  - Contents: index.md
  - tutorial.md
  - "Use files":
      - guides/install.md
      - guides/mount.md
      - guides/mount-at-boot.md
      - guides/python.md
      - guides/databases.md
      - guides/trash.md
      - guides/salvage.md
      - guides/snapshots.md
      - guides/clone.md
      - guides/watch.md
      - guides/samba.md
      - guides/nfs-ganesha.md
      - guides/disk-cache.md
      - guides/work-offline.md
  - "Set up a cluster":
      - guides/sizing.md
      - guides/start-cluster.md
      - guides/several-machines.md
      - guides/secure-cluster.md
      - guides/configuration-files.md
      - guides/kubernetes.md
      - guides/volumes.md
  - "Watch and maintain":
      - guides/check-health.md
      - guides/dashboard.md
      - guides/monitor.md
      - guides/find-load.md
      - guides/semantics.md
      - guides/stress.md
      - guides/crash-test.md
      - guides/benchmark.md
      - guides/locks-and-clients.md
      - guides/back-up.md
      - guides/mirror.md
      - guides/several-clusters.md
      - guides/maintenance.md
      - guides/upgrade.md
  - "Change and repair the cluster":
      - guides/disks.md
      - guides/servers.md
      - guides/replica-count.md
      - guides/change-address.md
      - guides/replace-authority.md
      - guides/full-disk.md
      - guides/recover.md
  - "Reference: behaviour":
      - reference/guarantees.md
      - reference/modes.md
      - reference/offline.md
      - reference/transfers.md
      - reference/locks.md
      - reference/posix.md
      - reference/kernels.md
      - reference/outages.md
      - reference/exceptions.md
      - reference/inotify.md
      - reference/volumes.md
      - reference/snapshots.md
      - reference/change-feed.md
      - reference/trash.md
  - "Reference: interfaces":
      - reference/python-api.md
      - reference/fsspec.md
      - reference/commands.md
      - reference/admin-api.md
      - reference/csi.md
      - reference/mount-options.md
      - reference/configuration.md
      - reference/health-checks.md
      - reference/metrics.md
      - reference/limits.md
      - reference/exit-codes.md
      - reference/experiments.md
      - reference/stress-results.md
      - reference/local-disk.md
      - reference/flight-recorder.md
      - reference/access-control.md
      - reference/releases.md
      - reference/protocol.md
      - reference/formats.md
      - performance.md
      - verification.md
  - "Design":
      - design/architecture.md
      - design/textbook.md
      - design/read-write-paths.md
      - design/leases.md
      - design/outages.md
      - design/kernel-caches.md
      - design/failover.md
      - design/timeouts.md
      - design/offline-operation.md
      - design/hoard.md
      - design/inotify.md
      - design/takeover.md
      - design/referrals.md
      - design/mirrors.md
      - design/shared-data.md
      - design/synced-appends.md
      - design/invariants.md
      - design/simulator.md
      - design/source-tree.md
      - contributing.md
  - glossary.md
