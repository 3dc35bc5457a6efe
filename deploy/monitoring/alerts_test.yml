# Run with: promtool test rules alerts_test.yml
# In each test the fault begins after minute 10.
rule_files:
  - alerts.yml
evaluation_interval: 1m
tests:
  - name: TideFSServerDown
    interval: 1m
    input_series:
      - series: 'up{job="t",instance="a:1"}'
        values: 1x10 0x30
      - series: 'tidefs_process_info{job="t",instance="a:1",role="chunkserver"}'
        values: 1x10 stale
      - series: 'up{job="t",instance="laptop:1"}'
        values: 1x10 0x30
      - series: 'tidefs_process_info{job="t",instance="laptop:1",role="mount"}'
        values: 1x10 stale
      - series: 'up{job="other",instance="b:1"}'
        values: 0x40
    alert_rule_test:
      - {eval_time: 10m, alertname: TideFSServerDown, exp_alerts: []}
      - {eval_time: 11m, alertname: TideFSServerDown, exp_alerts: []}
      - eval_time: 30m
        alertname: TideFSServerDown
        exp_alerts:
          - exp_labels: {job: "t", severity: "warning", instance: "a:1"}
            exp_annotations:
              summary: "The server at a:1 does not answer scrapes."
              description: "Run `tidefs status`, and `tidefs up` on that machine."
  - name: TideFSNoLeader
    interval: 1m
    input_series:
      - series: 'tidefs_raft_leads{job="t",instance="a:1"}'
        values: 1x10 0x30
      - series: 'tidefs_raft_leads{job="t",instance="b:1"}'
        values: 0x40
    alert_rule_test:
      - {eval_time: 10m, alertname: TideFSNoLeader, exp_alerts: []}
      - {eval_time: 11m, alertname: TideFSNoLeader, exp_alerts: []}
      - eval_time: 30m
        alertname: TideFSNoLeader
        exp_alerts:
          - exp_labels: {job: "t", severity: "critical"}
            exp_annotations:
              summary: "The cluster has no leader."
              description: "Start a majority of the metaservers: `tidefs cluster status` shows them."
  - name: TideFSAllMetaserversDown
    interval: 1m
    input_series:
      - series: 'tidefs_raft_leads{job="t",instance="a:1"}'
        values: 1x10 stale
      - series: 'tidefs_raft_leads{job="t",instance="b:1"}'
        values: 0x3 stale
    alert_rule_test:
      - {eval_time: 10m, alertname: TideFSAllMetaserversDown, exp_alerts: []}
      - {eval_time: 11m, alertname: TideFSAllMetaserversDown, exp_alerts: []}
      - eval_time: 30m
        alertname: TideFSAllMetaserversDown
        exp_alerts:
          - exp_labels: {job: "t", severity: "critical"}
            exp_annotations:
              summary: "No metaserver answers scrapes."
              description: "Run `tidefs up` on the machines with metaservers."
  - name: TideFSFrequentElections
    interval: 1m
    input_series:
      - series: 'tidefs_raft_term{job="t",instance="a:1"}'
        values: 7x10 8+1x30
    alert_rule_test:
      - {eval_time: 10m, alertname: TideFSFrequentElections, exp_alerts: []}
      - {eval_time: 11m, alertname: TideFSFrequentElections, exp_alerts: []}
      - eval_time: 30m
        alertname: TideFSFrequentElections
        exp_alerts:
          - exp_labels: {job: "t", severity: "warning"}
            exp_annotations:
              summary: "The metaservers hold frequent elections."
              description: "Check the network and the disks of the metaservers, or raise `election_timeout`."
  - name: TideFSHealthError
    interval: 1m
    input_series:
      - series: 'tidefs_health_check{job="t",instance="a:1",name="A",severity="error"}'
        values: _x11 1x30
      - series: 'tidefs_health_check{job="t",instance="a:1",name="B",severity="notice"}'
        values: 1x40
    alert_rule_test:
      - {eval_time: 10m, alertname: TideFSHealthError, exp_alerts: []}
      - {eval_time: 11m, alertname: TideFSHealthError, exp_alerts: []}
      - eval_time: 30m
        alertname: TideFSHealthError
        exp_alerts:
          - exp_labels: {job: "t", severity: "critical", name: "A"}
            exp_annotations:
              summary: "The health check A fails."
              description: "`tidefs status` shows the cause and the remedy."
  - name: TideFSHealthWarning
    interval: 1m
    input_series:
      - series: 'tidefs_health_check{job="t",instance="a:1",name="A",severity="warning"}'
        values: _x11 2x30
      - series: 'tidefs_health_check{job="t",instance="a:1",name="B",severity="notice"}'
        values: 1x40
    alert_rule_test:
      - {eval_time: 10m, alertname: TideFSHealthWarning, exp_alerts: []}
      - {eval_time: 11m, alertname: TideFSHealthWarning, exp_alerts: []}
      - eval_time: 30m
        alertname: TideFSHealthWarning
        exp_alerts:
          - exp_labels: {job: "t", severity: "warning", name: "A"}
            exp_annotations:
              summary: "The health check A fails."
              description: "`tidefs status` shows the cause and the remedy."
  - name: TideFSChunkserverDown
    interval: 1m
    input_series:
      - series: 'tidefs_chunkserver_up{job="t",instance="a:1",chunkserver="c1",host="h"}'
        values: 1x10 0x30
      - series: 'tidefs_chunkserver_up{job="t",instance="a:1",chunkserver="c2",host="h"}'
        values: 1 0 0 1x40
    alert_rule_test:
      - {eval_time: 10m, alertname: TideFSChunkserverDown, exp_alerts: []}
      - {eval_time: 11m, alertname: TideFSChunkserverDown, exp_alerts: []}
      - eval_time: 30m
        alertname: TideFSChunkserverDown
        exp_alerts:
          - exp_labels: {job: "t", severity: "warning", chunkserver: "c1", host: "h"}
            exp_annotations:
              summary: "Chunkserver c1 on h is down."
              description: "Run `tidefs up` on that machine, or remove the chunkserver."
  - name: TideFSChunksUnderReplicated
    interval: 1m
    input_series:
      - series: 'tidefs_chunks_under_replicated{job="t",instance="a:1"}'
        values: 0x10 3x7 stale
      - series: 'tidefs_chunks_under_replicated{job="t",instance="b:1"}'
        values: _x19 3x20
    alert_rule_test:
      - {eval_time: 10m, alertname: TideFSChunksUnderReplicated, exp_alerts: []}
      - {eval_time: 11m, alertname: TideFSChunksUnderReplicated, exp_alerts: []}
      - eval_time: 30m
        alertname: TideFSChunksUnderReplicated
        exp_alerts:
          - exp_labels: {job: "t", severity: "warning"}
            exp_annotations:
              summary: "Chunks are under-replicated."
              description: "Start or add chunkservers, or free space on them."
  - name: TideFSChunksUnavailable
    interval: 1m
    input_series:
      - series: 'tidefs_chunks_unavailable{job="t",instance="a:1"}'
        values: 0x10 3x30
    alert_rule_test:
      - {eval_time: 10m, alertname: TideFSChunksUnavailable, exp_alerts: []}
      - {eval_time: 11m, alertname: TideFSChunksUnavailable, exp_alerts: []}
      - eval_time: 30m
        alertname: TideFSChunksUnavailable
        exp_alerts:
          - exp_labels: {job: "t", severity: "critical"}
            exp_annotations:
              summary: "Chunks have no replica on a chunkserver that is up."
              description: "Start the chunkservers that are down, and repair failed disks."
  - name: TideFSChunksLost
    interval: 1m
    input_series:
      - series: 'tidefs_chunks_lost{job="t",instance="a:1"}'
        values: 0x10 3x30
    alert_rule_test:
      - {eval_time: 10m, alertname: TideFSChunksLost, exp_alerts: []}
      - {eval_time: 11m, alertname: TideFSChunksLost, exp_alerts: []}
      - eval_time: 30m
        alertname: TideFSChunksLost
        exp_alerts:
          - exp_labels: {job: "t", severity: "critical"}
            exp_annotations:
              summary: "Chunks are lost."
              description: "`tidefs fsck` names the files, and `tidefs status` the remedies."
  - name: TideFSDiskNearlyFull
    interval: 1m
    input_series:
      - series: 'tidefs_disk_free_bytes{job="t",instance="a:1"}'
        values: 11x10 9x30
      - series: 'tidefs_disk_size_bytes{job="t",instance="a:1"}'
        values: 100x41
    alert_rule_test:
      - {eval_time: 10m, alertname: TideFSDiskNearlyFull, exp_alerts: []}
      - {eval_time: 11m, alertname: TideFSDiskNearlyFull, exp_alerts: []}
      - eval_time: 30m
        alertname: TideFSDiskNearlyFull
        exp_alerts:
          - exp_labels: {job: "t", severity: "warning", instance: "a:1"}
            exp_annotations:
              summary: "The server at a:1 has less than 10% free space."
              description: "Free space on its disk, purge the trash or snapshots, or add a chunkserver."
  - name: TideFSVolumeNearlyFull
    interval: 1m
    input_series:
      - series: 'tidefs_volume_stored_bytes{job="t",instance="a:1",volume="v"}'
        values: 95x10 96x30
      - series: 'tidefs_volume_limit_bytes{job="t",instance="a:1",volume="v"}'
        values: 100x41
      - series: 'tidefs_volume_inodes{job="t",instance="a:1",volume="w"}'
        values: 95x10 96x30
      - series: 'tidefs_volume_limit_inodes{job="t",instance="a:1",volume="w"}'
        values: 100x41
      - series: 'tidefs_volume_stored_bytes{job="t",instance="a:1",volume="unlimited"}'
        values: 500x41
    alert_rule_test:
      - {eval_time: 10m, alertname: TideFSVolumeNearlyFull, exp_alerts: []}
      - {eval_time: 11m, alertname: TideFSVolumeNearlyFull, exp_alerts: []}
      - eval_time: 30m
        alertname: TideFSVolumeNearlyFull
        exp_alerts:
          - exp_labels: {job: "t", severity: "warning", volume: "v"}
            exp_annotations:
              summary: "Volume v has used more than 95% of its quota."
              description: "Delete files, or raise the quota with `tidefs volume set`."
          - exp_labels: {job: "t", severity: "warning", volume: "w"}
            exp_annotations:
              summary: "Volume w has used more than 95% of its quota."
              description: "Delete files, or raise the quota with `tidefs volume set`."
  - name: TideFSQuotaNearlyUsed
    interval: 1m
    input_series:
      - series: 'tidefs_quota_used_bytes{job="t",instance="a:1",volume="v",kind="user",id="7"}'
        values: 95x10 96x30
      - series: 'tidefs_quota_limit_bytes{job="t",instance="a:1",volume="v",kind="user",id="7"}'
        values: 100x41
      - series: 'tidefs_quota_used_inodes{job="t",instance="a:1",volume="v",kind="user",id="8"}'
        values: 95x10 96x30
      - series: 'tidefs_quota_limit_inodes{job="t",instance="a:1",volume="v",kind="user",id="8"}'
        values: 100x41
    alert_rule_test:
      - {eval_time: 10m, alertname: TideFSQuotaNearlyUsed, exp_alerts: []}
      - {eval_time: 11m, alertname: TideFSQuotaNearlyUsed, exp_alerts: []}
      - eval_time: 30m
        alertname: TideFSQuotaNearlyUsed
        exp_alerts:
          - exp_labels: {job: "t", severity: "info", volume: "v", kind: "user", id: "7"}
            exp_annotations:
              summary: "In volume v, user 7 has used more than 95% of a quota."
              description: "Delete files, or raise the quota with `tidefs quota set`."
          - exp_labels: {job: "t", severity: "info", volume: "v", kind: "user", id: "8"}
            exp_annotations:
              summary: "In volume v, user 8 has used more than 95% of a quota."
              description: "Delete files, or raise the quota with `tidefs quota set`."
  - name: TideFSSlowRequests
    interval: 1m
    input_series:
      - series: 'tidefs_request_duration_seconds_bucket{job="t",instance="a:1",request="WriteChunk",le="1.0"}'
        values: 0+100x10 1090+90x30
      - series: 'tidefs_request_duration_seconds_bucket{job="t",instance="a:1",request="WriteChunk",le="2.5"}'
        values: 0+100x41
      - series: 'tidefs_request_duration_seconds_bucket{job="t",instance="a:1",request="WriteChunk",le="+Inf"}'
        values: 0+100x41
      - series: 'tidefs_request_duration_seconds_bucket{job="t",instance="a:1",request="CopyChunk",le="1.0"}'
        values: 0x41
      - series: 'tidefs_request_duration_seconds_bucket{job="t",instance="a:1",request="CopyChunk",le="2.5"}'
        values: 0+100x41
      - series: 'tidefs_request_duration_seconds_bucket{job="t",instance="a:1",request="CopyChunk",le="+Inf"}'
        values: 0+100x41
    alert_rule_test:
      - {eval_time: 10m, alertname: TideFSSlowRequests, exp_alerts: []}
      - {eval_time: 11m, alertname: TideFSSlowRequests, exp_alerts: []}
      - eval_time: 30m
        alertname: TideFSSlowRequests
        exp_alerts:
          - exp_labels: {job: "t", severity: "warning", instance: "a:1"}
            exp_annotations:
              summary: "The server at a:1 takes more than 1 s for 1% of file operations."
              description: "Check its disk and its network; `tidefs top` shows which clients cause the load."
  - name: TideFSMountDisconnected
    interval: 1m
    input_series:
      - series: 'tidefs_mount_connected{job="t",instance="a:1"}'
        values: 1x10 0x30
    alert_rule_test:
      - {eval_time: 10m, alertname: TideFSMountDisconnected, exp_alerts: []}
      - {eval_time: 11m, alertname: TideFSMountDisconnected, exp_alerts: []}
      - eval_time: 30m
        alertname: TideFSMountDisconnected
        exp_alerts:
          - exp_labels: {job: "t", severity: "warning", instance: "a:1"}
            exp_annotations:
              summary: "The mount at a:1 has no connection to the leader."
              description: "Run `tidefs status` on that machine."
  - name: TideFSMountConflicts
    interval: 1m
    input_series:
      - series: 'tidefs_mount_conflicts{job="t",instance="a:1"}'
        values: 0x10 2x30
    alert_rule_test:
      - {eval_time: 10m, alertname: TideFSMountConflicts, exp_alerts: []}
      - {eval_time: 11m, alertname: TideFSMountConflicts, exp_alerts: []}
      - eval_time: 30m
        alertname: TideFSMountConflicts
        exp_alerts:
          - exp_labels: {job: "t", severity: "info", instance: "a:1"}
            exp_annotations:
              summary: "The mount at a:1 has unresolved conflicts."
              description: "Run `tidefs conflicts list` on that machine."
  - name: Maintenance silences a server until minute 40
    interval: 1m
    input_series:
      - series: 'tidefs_maintenance_remaining_seconds{job="t",instance="a:1",id="c1"}'
        values: 60x40 0x30
      - series: 'tidefs_health_check{job="t",instance="a:1",name="REPLICAS_MISSING",severity="notice"}'
        values: _x11 1x29 stale
      - series: 'tidefs_chunks_under_replicated{job="t",instance="a:1"}'
        values: 0x10 3x60
      - series: 'tidefs_chunkserver_up{job="t",instance="a:1",chunkserver="c1",host="h"}'
        values: 1x10 0x60
      - series: 'up{job="t",instance="c:1"}'
        values: 1x10 0x60
      - series: 'tidefs_process_info{job="t",instance="c:1",role="chunkserver",server="c1"}'
        values: 1x10 stale
    alert_rule_test:
      - {eval_time: 39m, alertname: TideFSServerDown, exp_alerts: []}
      - {eval_time: 39m, alertname: TideFSChunkserverDown, exp_alerts: []}
      - {eval_time: 39m, alertname: TideFSChunksUnderReplicated, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples:
          - {labels: "{}", value: 3}
