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
  - guide/tutorial.md
  - "Use files":
      - recipes/install.md
      - recipes/mount.md
      - recipes/mount-at-boot.md
      - recipes/python.md
      - recipes/databases.md
      - recipes/trash.md
      - recipes/salvage.md
      - recipes/snapshots.md
      - recipes/clone.md
      - recipes/watch.md
      - recipes/samba.md
      - recipes/nfs-ganesha.md
      - recipes/disk-cache.md
      - recipes/work-offline.md
  - "Set up a cluster":
      - recipes/sizing.md
      - recipes/start-cluster.md
      - recipes/several-machines.md
      - recipes/secure-cluster.md
      - recipes/configuration-files.md
      - recipes/kubernetes.md
      - recipes/volumes.md
  - "Watch and maintain":
      - recipes/check-health.md
      - recipes/dashboard.md
      - recipes/monitor.md
      - recipes/find-load.md
      - recipes/semantics.md
      - recipes/stress.md
      - recipes/crash-test.md
      - recipes/benchmark.md
      - recipes/locks-and-clients.md
      - recipes/back-up.md
      - recipes/mirror.md
      - recipes/several-clusters.md
      - recipes/maintenance.md
      - recipes/upgrade.md
  - "Change and repair the cluster":
      - recipes/disks.md
      - recipes/servers.md
      - recipes/replica-count.md
      - recipes/change-address.md
      - recipes/replace-authority.md
      - recipes/full-disk.md
      - recipes/recover.md
  - "Reference: behaviour":
      - spec/guarantees.md
      - spec/modes.md
      - spec/offline.md
      - spec/transfers.md
      - spec/locks.md
      - spec/posix.md
      - spec/kernels.md
      - spec/outages.md
      - spec/exceptions.md
      - spec/inotify.md
      - spec/volumes.md
      - spec/snapshots.md
      - spec/change-feed.md
      - spec/trash.md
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
      - spec/local-disk.md
      - reference/flight-recorder.md
      - spec/access-control.md
      - reference/releases.md
      - spec/protocol.md
      - spec/formats.md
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
