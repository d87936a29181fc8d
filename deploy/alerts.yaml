# Alert rules for Prometheus. They expect the sites in a job named causalcast, or with
# the label of the pods in kubernetes.yaml, which the usual job for annotated pods copies.
# Test them with: promtool test rules deploy/alerts_test.yaml
groups:
  - name: causalcast-store
    rules:
      - alert: CausalcastSiteDown
        expr: up{job="causalcast"} == 0 or up{app_kubernetes_io_name="causalcast"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer. Look at its log."
      # A pod that is pending or deleted is no target, so it has no series that could be 0.
      - alert: CausalcastNoSite
        expr: absent(causalcast_store_ready)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No site of the store reports. Look for its pods."
      - alert: CausalcastSiteNotReady
        expr: causalcast_store_ready == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.site }} is still loading, joining or catching up. Its /readyz says what it waits for."
      - alert: CausalcastWritesRefused
        expr: causalcast_store_accepts_writes == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.site }} takes no writes. Its disk or its backlog is full, or another site is stuck."
      - alert: CausalcastLinkDown
        expr: causalcast_store_link_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.site }} cannot reach {{ $labels.peer }}."
      - alert: CausalcastSiteLags
        expr: causalcast_store_link_lag_seconds > 30 and causalcast_store_link_up == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} is connected and does not keep up with {{ $labels.site }}."
      - alert: CausalcastBacklogFilling
        expr: >-
          causalcast_store_backlog_bytes / causalcast_store_backlog_limit > 0.5
          or causalcast_store_unsettled_bytes / causalcast_store_unsettled_limit > 0.5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The backlog of {{ $labels.site }} is over half full. Bring the absent site back, or use CAUSAL EVICT."
      - alert: CausalcastMemoryNearlyFull
        expr: >-
          (causalcast_store_used_memory - causalcast_store_unsettled_bytes or causalcast_store_used_memory)
          / (causalcast_store_maxmemory > 0) > 0.9
          unless increase(causalcast_store_evicted_keys_total[1h]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.site }} is near maxmemory and evicts nothing. Writes will get -OOM."
      - alert: CausalcastSitesInConflict
        expr: causalcast_store_causal_conflict == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.site }} cannot go on with another site. Choose between them by CAUSAL RESYNC."
      - alert: CausalcastDataDiffers
        expr: causalcast_store_differing_keys > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.site }} differs from another site after the same writes. See CAUSAL DIFFERENCES."
      - alert: CausalcastWritesLost
        expr: >-
          causalcast_store_lost_commands_total > 0
          unless causalcast_store_lost_commands_total == causalcast_store_lost_commands_total offset 1d
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.site }} has set writes aside. See CAUSAL LOST LIST."
      - alert: CausalcastClocksOff
        expr: causalcast_store_clocks_off > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.site }} is seconds off that of another site."
      - alert: CausalcastHomeUnreachable
        expr: causalcast_store_homes_unreachable > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.site }} cannot write some keys. CAUSAL HOMES shows whose home is away."
      - alert: CausalcastPlaceUnreachable
        expr: causalcast_store_places_unreachable > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.site }} cannot serve some keys. CAUSAL PLACES shows whose holders are away."
      - alert: CausalcastPlaceBehind
        expr: causalcast_store_places_behind > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.site }} waits for a write of {{ $labels.peer }} to a place. Connect them, or use CAUSAL EVICT."
      - alert: CausalcastPlaceInConflict
        expr: causalcast_store_places_in_conflict > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.site }} has kept keys that the store has gone on without. Its log names the file."
      - alert: CausalcastHomeMissing
        expr: causalcast_store_missing_home == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Two sites pop or lock keys without a home. Add {{ $labels.option }}."
      - alert: CausalcastSiteIsolated
        expr: causalcast_isolated == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.member }} is at a new address and reaches no site. Unless it is a copy, run CAUSAL MOVED."
      - alert: CausalcastAnyoneCanJoin
        expr: causalcast_exposure == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Whoever reaches {{ $labels.member }} can join and has all data. Give the sites --secret-file."
      - alert: CausalcastBackupFailed
        expr: causalcast_store_last_backup_failed == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The last backup of {{ $labels.site }} has failed. Its log says why."
      - alert: CausalcastBackupOld
        # A site that has made no backup yet gives the time 0. Its writes then count once they are 26 hours old.
        expr: >-
          (
            time() - (causalcast_store_last_backup_timestamp_seconds != 0) > 26 * 3600
            or causalcast_store_last_backup_timestamp_seconds == 0
            and on (job, namespace, site) causalcast_store_changes_since_backup offset 26h > 0
          )
          and causalcast_store_changes_since_backup > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.site }} has writes that no backup of the last 26 hours holds."
