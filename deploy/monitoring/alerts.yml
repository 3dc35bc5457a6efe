# Alert rules for TideFS (docs/recipes/monitor.md). Each cluster must be one scrape job.
# Only the leader reports the cluster, so those rules drop `instance`, which a failover changes.
groups:
  - name: tidefs
    rules:
      - alert: TideFSServerDown
        expr: >-
          up == 0 and on (job, instance) max_over_time(tidefs_process_info{role!="mount"}[1d])
          unless on (job, instance) (
            max_over_time(tidefs_process_info[1d]) and on (job, server)
            label_replace(tidefs_maintenance_remaining_seconds > 0, "server", "$1", "id", "(.*)")
          )
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The server at {{ $labels.instance }} does not answer scrapes."
          description: "Run `tidefs status`, and `tidefs up` on that machine."
      - alert: TideFSNoLeader
        expr: >-
          max by (job) (tidefs_raft_leads) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The cluster has no leader."
          description: "Start a majority of the metaservers: `tidefs cluster status` shows them."
      - alert: TideFSAllMetaserversDown
        expr: >-
          max by (job) (max_over_time(tidefs_raft_leads[1d])) unless on (job) tidefs_raft_leads
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No metaserver answers scrapes."
          description: "Run `tidefs up` on the machines with metaservers."
      - alert: TideFSFrequentElections
        expr: >-
          max by (job) (delta(tidefs_raft_term[15m])) > 4
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The metaservers hold frequent elections."
          description: "Check the network and the disks of the metaservers, or raise `election_timeout`."
      - alert: TideFSHealthError
        expr: >-
          max by (job, name) (tidefs_health_check{severity="error"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The health check {{ $labels.name }} fails."
          description: "`tidefs status` shows the cause and the remedy."
      - alert: TideFSHealthWarning
        expr: >-
          max by (job, name) (tidefs_health_check{severity="warning"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The health check {{ $labels.name }} fails."
          description: "`tidefs status` shows the cause and the remedy."
      - alert: TideFSChunkserverDown
        expr: >-
          max by (job, chunkserver, host) (tidefs_chunkserver_up) == 0
          unless on (job, chunkserver)
          label_replace(tidefs_maintenance_remaining_seconds > 0, "chunkserver", "$1", "id", "(.*)")
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Chunkserver {{ $labels.chunkserver }} on {{ $labels.host }} is down."
          description: "Run `tidefs up` on that machine, or remove the chunkserver."
      - alert: TideFSChunksUnderReplicated
        expr: >-
          max by (job) (tidefs_chunks_under_replicated) > 0
          unless on (job) tidefs_health_check{name="REPLICAS_MISSING", severity="notice"}
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Chunks are under-replicated."
          description: "Start or add chunkservers, or free space on them."
      - alert: TideFSChunksUnavailable
        expr: >-
          max by (job) (tidefs_chunks_unavailable) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Chunks have no replica on a chunkserver that is up."
          description: "Start the chunkservers that are down, and repair failed disks."
      - alert: TideFSChunksLost
        expr: >-
          max by (job) (tidefs_chunks_lost) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Chunks are lost."
          description: "`tidefs fsck` names the files, and `tidefs status` the remedies."
      - alert: TideFSDiskNearlyFull
        expr: >-
          tidefs_disk_free_bytes / tidefs_disk_size_bytes < 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The server at {{ $labels.instance }} has less than 10% free space."
          description: "Free space on its disk, purge the trash or snapshots, or add a chunkserver."
      - alert: TideFSVolumeNearlyFull
        expr: >-
          max by (job, volume) (tidefs_volume_stored_bytes / tidefs_volume_limit_bytes) > 0.95
          or max by (job, volume) (tidefs_volume_inodes / tidefs_volume_limit_inodes) > 0.95
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Volume {{ $labels.volume }} has used more than 95% of its quota."
          description: "Delete files, or raise the quota with `tidefs volume set`."
      - alert: TideFSQuotaNearlyUsed
        expr: >-
          max by (job, volume, kind, id) (tidefs_quota_used_bytes / tidefs_quota_limit_bytes) > 0.95
          or max by (job, volume, kind, id) (tidefs_quota_used_inodes / tidefs_quota_limit_inodes) > 0.95
        for: 15m
        labels:
          severity: info
        annotations:
          summary: "In volume {{ $labels.volume }}, {{ $labels.kind }} {{ $labels.id }} has used more than 95% of a quota."
          description: "Delete files, or raise the quota with `tidefs quota set`."
      - alert: TideFSSlowRequests
        expr: >-
          histogram_quantile(0.99,
          sum by (job, instance, le) (rate(tidefs_request_duration_seconds_bucket{request=~"Lookup|Open|Create|Commit|Reintegrate|ReadChunk|WriteChunk|SyncChunk"}[5m]))) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The server at {{ $labels.instance }} takes more than 1 s for 1% of file operations."
          description: "Check its disk and its network; `tidefs top` shows which clients cause the load."
      - alert: TideFSMountDisconnected
        expr: >-
          tidefs_mount_connected == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The mount at {{ $labels.instance }} has no connection to the leader."
          description: "Run `tidefs status` on that machine."
      - alert: TideFSMountConflicts
        expr: >-
          tidefs_mount_conflicts > 0
        for: 15m
        labels:
          severity: info
        annotations:
          summary: "The mount at {{ $labels.instance }} has unresolved conflicts."
          description: "Run `tidefs conflicts list` on that machine."
