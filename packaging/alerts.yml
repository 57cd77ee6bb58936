# Alert rules for Prometheus. What each means for the administrator: docs/filesystem/monitoring.md.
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
      - alert: ScoutfsFencingFailed
        expr: max_over_time(scoutfs_fencing_failed[2m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.mountpoint }}: a host could not be fenced; scoutfs status says why, and what to do"
      - alert: ScoutfsFencingWouldFail
        expr: scoutfs_fence_checks_failed > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.mountpoint }}: {{ $value }} hosts could not be fenced if they failed; run scoutfs fenced --check"
      - alert: ScoutfsNodeBlocks
        expr: scoutfs_node_blocking_seconds >= 60
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.mountpoint }}: the node at {{ $labels.node }} has kept others waiting for {{ $value }} s: {{ $labels.others }}"
      - alert: ScoutfsCommitStuck
        expr: scoutfs_node_commit_seconds >= 60
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.mountpoint }}: the node at {{ $labels.node }} has not finished a commit for {{ $value }} s"
      - alert: ScoutfsNodeSilent
        expr: scoutfs_node_silent_seconds >= 60
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.mountpoint }}: the node at {{ $labels.node }} has not answered for {{ $value }} s"
      - alert: ScoutfsMemberUnreachable
        expr: scoutfs_member_unreachable > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.mountpoint }}: {{ $labels.others }} cannot connect to the member at {{ $labels.node }}"
      - alert: ScoutfsCorruption
        expr: scoutfs_damage > 0 or increase(scoutfs_corruptions_total[10m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.mountpoint }}: the volume is damaged; scoutfs status says where, and what to do"
      - alert: ScoutfsDamageUnknown
        expr: scoutfs_damage_unknown > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.mountpoint }}: the data device does not answer, so damage may go unseen"
      - alert: ScoutfsMergingBehind
        expr: scoutfs_log_trees_waiting >= 64 and scoutfs_log_trees_waiting >= 8 * scoutfs_log_trees_open
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.mountpoint }}: {{ $value }} log trees wait to be merged; run scoutfs status"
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
  # The agent, scraped as the job "scoutfs-archive": docs/archive/monitoring.md, Metrics.
  # The label `reason` is the id of the reason that `scoutfs archive status --json` gives.
  - name: scoutfs-archive
    rules:
      - alert: ScoutfsArchiveAgentGone
        expr: up{job="scoutfs-archive"} == 0
        for: 2m
        labels: { severity: critical, reason: no_agent }
        annotations:
          summary: "The archive agent on {{ $labels.instance }} does not answer: readers of offline files wait"
      # Needs one mount point for a volume on all of its nodes.
      - alert: ScoutfsArchiveNoKeeper
        expr: max by (mountpoint) (scoutfs_archive_keeper) == 0
        for: 5m
        labels: { severity: critical, reason: no_keeper }
        annotations:
          summary: "{{ $labels.mountpoint }}: no agent is the keeper: nothing is copied or released"
      - alert: ScoutfsArchiveFailing
        expr: scoutfs_archive_alert > 0
        for: 5m
        labels: { severity: warning, reason: agent_alert }
        annotations:
          summary: "{{ $labels.mountpoint }}: {{ $labels.subject }} fails; see the agent's log"
      - alert: ScoutfsArchiveBehind
        expr: scoutfs_archive_oldest_uncopied_seconds > 2 * scoutfs_archive_settle_seconds + 3600
        for: 10m
        labels: { severity: warning, reason: behind }
        annotations:
          summary: "{{ $labels.mountpoint }}: a change has had no copy for {{ $value | humanizeDuration }}"
      - alert: ScoutfsArchiveReaderWaits
        expr: scoutfs_archive_oldest_waiter_seconds > 600
        labels: { severity: warning, reason: reader_waits }
        annotations:
          summary: "{{ $labels.mountpoint }}: a program has waited for offline data for {{ $value | humanizeDuration }}"
      - alert: ScoutfsArchiveWriterWaits
        expr: scoutfs_archive_problem{reason="writer_waits"} > 0
        labels: { severity: warning, reason: writer_waits }
        annotations:
          summary: "{{ $labels.mountpoint }}: a program has waited for over a minute for space on the data device"
      - alert: ScoutfsArchiveCatalogOld
        expr: scoutfs_archive_catalog_age_seconds > 2 * scoutfs_archive_catalog_every_seconds + 1800
        for: 10m
        labels: { severity: critical, reason: catalog_old }
        annotations:
          summary: "{{ $labels.mountpoint }}: the newest restore point is {{ $value | humanizeDuration }} old"
      - alert: ScoutfsArchiveBadCopy
        expr: increase(scoutfs_archive_failures_total{kind=~"badCopy|stage"}[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.mountpoint }}: a copy is damaged or a file could not be staged; run scoutfs archive verify"
      - alert: ScoutfsArchiveOfflineWithoutCopy
        expr: scoutfs_archive_problem{reason="offline_without_copy"} > 0
        labels: { severity: critical, reason: offline_without_copy }
        annotations:
          summary: "{{ $labels.mountpoint }}: offline files have no good copy; run scoutfs archive status"
      - alert: ScoutfsArchiveMetadataFull
        expr: scoutfs_archive_problem{reason="metadata_full"} > 0
        labels: { severity: critical, reason: metadata_full }
        annotations:
          summary: "{{ $labels.mountpoint }}: the metadata device is full: nothing is copied; run scoutfs archive status"
      - alert: ScoutfsArchiveReadersIgnored
        expr: scoutfs_archive_problem{reason="readers_ignored"} > 0
        for: 5m
        labels: { severity: critical, reason: readers_ignored }
        annotations:
          summary: "{{ $labels.mountpoint }}: programs wait, and no agent serves them; run scoutfs archive status"
      - alert: ScoutfsArchiveAgentUnknown
        expr: scoutfs_archive_problem{reason="agent_unknown"} > 0
        for: 5m
        labels: { severity: warning, reason: agent_unknown }
        annotations:
          summary: "{{ $labels.mountpoint }}: an agent cannot tell its alerts; run scoutfs archive status"
      - alert: ScoutfsArchiveTargetFailing
        expr: scoutfs_archive_problem{reason="target_failing"} > 0
        for: 5m
        labels: { severity: warning, reason: target_failing }
        annotations:
          summary: "{{ $labels.mountpoint }}: a target fails; run scoutfs archive status"
      - alert: ScoutfsArchiveCopyFailing
        expr: scoutfs_archive_problem{reason="copy_failing"} > 0
        for: 5m
        labels: { severity: warning, reason: copy_failing }
        annotations:
          summary: "{{ $labels.mountpoint }}: files cannot be copied; run scoutfs archive status"
      - alert: ScoutfsArchiveTooFewCopies
        expr: scoutfs_archive_problem{reason="too_few_copies"} > 0
        for: 30m
        labels: { severity: warning, reason: too_few_copies }
        annotations:
          summary: "{{ $labels.mountpoint }}: copies of files are bad or missing; run scoutfs archive status"
      - alert: ScoutfsArchiveCopiesHeld
        expr: scoutfs_archive_problem{reason="copies_held"} > 0
        labels: { severity: warning, reason: copies_held }
        annotations:
          summary: "{{ $labels.mountpoint }}: new copies would cost tape loads or a bill; run scoutfs archive status"
      - alert: ScoutfsArchiveCatalogDamaged
        expr: scoutfs_archive_problem{reason="catalog_damaged"} > 0
        labels: { severity: warning, reason: catalog_damaged }
        annotations:
          summary: "{{ $labels.mountpoint }}: a restore point cannot be read; run scoutfs archive status"
      - alert: ScoutfsArchiveFileDamaged
        expr: scoutfs_archive_problem{reason="file_damaged"} > 0
        labels: { severity: critical, reason: file_damaged }
        annotations:
          summary: "{{ $labels.mountpoint }}: online files do not have their checksums; run scoutfs archive status"
      - alert: ScoutfsArchiveVolumeDamaged
        expr: scoutfs_archive_problem{reason="volume_damaged"} > 0
        labels: { severity: critical, reason: volume_damaged }
        annotations:
          summary: "{{ $labels.mountpoint }}: the volume is damaged; run scoutfs status"
      - alert: ScoutfsArchiveWritesLost
        expr: scoutfs_archive_problem{reason="writes_lost"} > 0
        labels: { severity: warning, reason: writes_lost }
        annotations:
          summary: "{{ $labels.mountpoint }}: data that programs wrote is lost; run scoutfs status"
      - alert: ScoutfsArchiveFilesDropped
        expr: scoutfs_archive_problem{reason="files_dropped"} > 0
        labels: { severity: critical, reason: files_dropped }
        annotations:
          summary: "{{ $labels.mountpoint }}: fsck has dropped archived files; run scoutfs archive status"
      - alert: ScoutfsArchiveTargetWentBack
        expr: scoutfs_archive_problem{reason="target_went_back"} > 0
        labels: { severity: critical, reason: target_went_back }
        annotations:
          summary: "{{ $labels.mountpoint }}: a target has lost packs; run scoutfs archive verify"
      - alert: ScoutfsArchiveTargetTampered
        expr: scoutfs_archive_problem{reason="target_tampered"} > 0
        labels: { severity: critical, reason: target_tampered }
        annotations:
          summary: "{{ $labels.mountpoint }}: somebody has deleted or overwritten locked objects; replace the bucket's keys"
      - alert: ScoutfsArchiveLocksLapsing
        expr: scoutfs_archive_problem{reason="locks_lapsing"} > 0
        for: 1h
        labels: { severity: warning, reason: locks_lapsing }
        annotations:
          summary: "{{ $labels.mountpoint }}: the locks on a target are not being extended; run scoutfs archive status"
      - alert: ScoutfsArchiveRehearsalFailed
        expr: scoutfs_archive_problem{reason="rehearsal_failed"} > 0
        labels: { severity: warning, reason: rehearsal_failed }
        annotations:
          summary: "{{ $labels.mountpoint }}: a sample of files could not be restored from a target; run scoutfs archive status"
      - alert: ScoutfsArchiveRulesFlawed
        expr: scoutfs_archive_problem{reason="rules_flawed"} > 0
        labels: { severity: warning, reason: rules_flawed }
        annotations:
          summary: "{{ $labels.mountpoint }}: some files have no rule, or a rule never applies; run scoutfs archive status"
      - alert: ScoutfsArchiveSettingUnresolved
        expr: scoutfs_archive_problem{reason="setting_unresolved"} > 0
        for: 10m
        labels: { severity: warning, reason: setting_unresolved }
        annotations:
          summary: "{{ $labels.mountpoint }}: a user or path in the configuration no longer fits; run scoutfs archive status"
      - alert: ScoutfsArchiveVerifyingBehind
        expr: scoutfs_archive_problem{reason="verifying_behind"} > 0
        labels: { severity: warning, reason: verifying_behind }
        annotations:
          summary: "{{ $labels.mountpoint }}: copies are not read as often as verify.every says; run scoutfs archive status"
      - alert: ScoutfsArchiveRestoreDue
        expr: scoutfs_archive_problem{reason="restore_due"} > 0
        labels: { severity: warning, reason: restore_due }
        annotations:
          summary: "{{ $labels.mountpoint }}: the archive may have files that the volume lacks; run scoutfs archive restore --all"
      - alert: ScoutfsArchiveMetadataLow
        expr: scoutfs_archive_problem{reason="metadata_low"} > 0
        for: 10m
        labels: { severity: warning, reason: metadata_low }
        annotations:
          summary: "{{ $labels.mountpoint }}: the metadata device is almost full; run scoutfs archive status"
      - alert: ScoutfsArchiveDataFull
        expr: scoutfs_archive_problem{reason="data_full"} > 0
        for: 10m
        labels: { severity: warning, reason: data_full }
        annotations:
          summary: "{{ $labels.mountpoint }}: releasing does not keep up with the data device; run scoutfs archive status"
      - alert: ScoutfsArchiveClock
        expr: scoutfs_archive_problem{reason="clock"} > 0
        for: 5m
        labels: { severity: warning, reason: clock }
        annotations:
          summary: "{{ $labels.mountpoint }}: the clock has jumped: nothing is reclaimed; run scoutfs archive status"
      - alert: ScoutfsArchiveUnchecked
        expr: scoutfs_archive_problem{reason="unchecked"} > 0
        for: 60m
        labels: { severity: warning, reason: unchecked }
        annotations:
          summary: "{{ $labels.mountpoint }}: not all offline files were checked for a copy; run scoutfs archive status"
