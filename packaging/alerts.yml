# Alert rules for Prometheus. What each means for the administrator: docs/monitoring.md.
groups:
  - name: scoutfs
    rules:
      - alert: ScoutfsMountGone
        expr: up{job="scoutfs"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "ScoutFS on {{ $labels.instance }} does not answer; see /run/scoutfs/mount.log"
      - alert: ScoutfsNoServer
        expr: scoutfs_server_answers == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.mountpoint }}: no server answers, nothing can be committed"
      - alert: ScoutfsFencing
        expr: scoutfs_fence_requests > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.mountpoint }}: {{ $value }} dead mounts wait to be fenced"
      - alert: ScoutfsCorruption
        expr: increase(scoutfs_corruptions_total[10m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.mountpoint }}: damaged metadata was met; run fsck"
      - alert: ScoutfsSpaceLow
        expr: scoutfs_device_free_bytes / scoutfs_device_bytes < 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.mountpoint }}: {{ $value | humanizePercentage }} of the {{ $labels.device }} device is free"
      - alert: ScoutfsRequestsWait
        expr: scoutfs_requests_waiting > 100
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.mountpoint }}: {{ $value }} requests wait"
  # The agent, scraped as the job "scoutfs-archive": docs/archive-config.md, Metrics.
  - name: scoutfs-archive
    rules:
      - alert: ScoutfsArchiveAgentGone
        expr: up{job="scoutfs-archive"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The archive agent on {{ $labels.instance }} does not answer: readers of offline files wait"
      # Needs one mount point for a volume on all of its nodes.
      - alert: ScoutfsArchiveNoKeeper
        expr: max by (mountpoint) (scoutfs_archive_keeper) == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.mountpoint }}: no agent is the keeper: nothing is copied or released"
      - alert: ScoutfsArchiveFailing
        expr: scoutfs_archive_alert > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.mountpoint }}: {{ $labels.subject }} fails; see the agent's log"
      - alert: ScoutfsArchiveBehind
        expr: scoutfs_archive_oldest_uncopied_seconds > 2 * scoutfs_archive_settle_seconds + 3600
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.mountpoint }}: a file has had no copy for {{ $value | humanizeDuration }}"
      - alert: ScoutfsArchiveReaderWaits
        expr: scoutfs_archive_oldest_waiter_seconds > 600
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.mountpoint }}: a program has waited for offline data for {{ $value | humanizeDuration }}"
      - alert: ScoutfsArchiveCatalogOld
        expr: scoutfs_archive_catalog_age_seconds > 2 * scoutfs_archive_catalog_every_seconds + 1800
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.mountpoint }}: the newest catalog point is {{ $value | humanizeDuration }} old"
      - alert: ScoutfsArchiveBadCopy
        expr: increase(scoutfs_archive_failures_total{kind=~"badCopy|stage"}[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.mountpoint }}: a copy is damaged or a file could not be staged; run scoutfs archive verify"
