# Alert rules for Prometheus. They expect the nodes and sites in a job named causalcast, or with
# the label of the pods in the manifests, which the usual job for annotated pods copies.
# tools/scripts/alert_rules.py writes this file. The store's rules are those of `causalcast check-store`.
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
      # A pending or deleted pod has no series that could be 0. Beside nodes, a store is missed for a day.
      - alert: CausalcastNoSite
        expr: >-
          absent(causalcast_store_ready)
          and (absent(causalcast_up) or count(count_over_time(causalcast_store_ready[1d])))
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No site of the store reports, or no member at all. Look for their pods."
      - alert: CausalcastSiteNotReady
        expr: causalcast_store_ready == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.site }} is still loading, joining or catching up. Its /readyz says what it waits for."
      - alert: CausalcastSiteUnfit
        expr: causalcast_store_unfit == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.site }} cannot serve because of its {{ $labels.trouble }}. Its /readyz says what it waits for."
      - alert: CausalcastWritesRefused
        expr: causalcast_store_accepts_writes == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.site }} refuses writes. Its disk, backlog or memory is full, or it lacks other sites."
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
          or (causalcast_store_backlog_full_seconds > 0) < 86400
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The backlog of {{ $labels.site }} is over half full, or fills within a day. Bring back the missing site."
      - alert: CausalcastMemoryNearlyFull
        expr: >-
          (causalcast_store_used_memory - causalcast_store_unsettled_bytes or causalcast_store_used_memory)
          / (causalcast_store_maxmemory > 0) > 0.9
          unless increase(causalcast_store_evicted_keys_total[1h]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.site }} is near maxmemory and evicts nothing. Writes will get -OOM."
      - alert: CausalcastDiskNearlyFull
        expr: >-
          causalcast_store_disk_free_bytes / causalcast_store_disk_bytes < 0.1
          and causalcast_store_disk_free_bytes < 4294967296
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.site }} is nearly full. Free some space."
      - alert: CausalcastCertificateExpires
        expr: causalcast_store_certificate_due == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.site }} expires soon, or has expired. Replace its files."
      - alert: CausalcastVoterGone
        expr: causalcast_store_voters_gone > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A home at {{ $labels.site }} lists a voter that is no longer in the store. See CAUSAL HOMES."
      - alert: CausalcastSitesInConflict
        expr: causalcast_store_causal_conflict == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.site }} has a split brain with another site. Resolve it with CAUSAL RESYNC."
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
          summary: "{{ $labels.site }} has writes that the store lacks. See CAUSAL LOST LIST."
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
          summary: "{{ $labels.site }} cannot write some keys. CAUSAL HOMES shows which leader is missing."
      - alert: CausalcastHomesUnsettled
        expr: causalcast_store_homes_settled == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The homes at {{ $labels.site }} are changing, or it does not vote yet. It needs an unreachable site."
      - alert: CausalcastPlaceUnreachable
        expr: causalcast_store_places_unreachable > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.site }} cannot serve some keys. CAUSAL PLACES shows the unreachable holders."
      - alert: CausalcastPlaceIncomplete
        expr: causalcast_store_places_incomplete > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "A place at {{ $labels.site }} has fewer holders than it lists. See CAUSAL PLACES."
      - alert: CausalcastPlaceChanging
        expr: causalcast_store_places_changing > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "A change of places at {{ $labels.site }} does not end. It may need an unreachable site."
      - alert: CausalcastPlaceBehind
        expr: causalcast_store_places_behind > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.site }} waits for a write of {{ $labels.peer }} to a place. Connect them."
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
          summary: "{{ $labels.member }} is at a new address. Unless it is a copy, do what its log says."
      - alert: CausalcastAnyoneCanJoin
        expr: causalcast_exposure == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Whoever reaches {{ $labels.member }} can join and has all data. Remove the secret none."
      - alert: CausalcastBackupFailed
        expr: causalcast_store_last_backup_failed == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The last backup of {{ $labels.site }} has failed. Its log says why."
      # A site that has made no backup yet gives the time 0. Its writes then count once they are 26 hours old.
      - alert: CausalcastBackupOld
        expr: >-
          (time() - (causalcast_store_last_backup_timestamp_seconds != 0) > 93600
          or causalcast_store_last_backup_timestamp_seconds == 0
          and on (job, namespace, site) causalcast_store_changes_since_backup offset 93600s > 0)
          and causalcast_store_changes_since_backup > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.site }} has writes that no backup of the last 26 hours holds."
  - name: causalcast-members
    rules:
      - alert: CausalcastMemberConflict
        expr: >-
          causalcast_conflict == 1
          unless on (job, instance) causalcast_store_ready
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.member }} sees a split brain. `causalcast status` names the other side."
      - alert: CausalcastMemberDataDiffers
        expr: >-
          causalcast_difference == 1
          unless on (job, instance) causalcast_store_ready
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.member }} has other data than a member with the same messages. See its log."
      # Unlike increase(), this also sees a gap from before the first scrape.
      - alert: CausalcastMemberMissedMessages
        expr: >-
          causalcast_missed_total > 0
          unless causalcast_missed_total == causalcast_missed_total offset 1h
          unless on (job, instance) causalcast_store_ready
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.member }} has a gap, and will never get those messages. See its log."
      - alert: CausalcastMemberNotRunning
        expr: >-
          (causalcast_up == 0 or causalcast_phase{phase!="member"})
          unless on (job, instance) causalcast_store_ready
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} hangs, or is not in its group. Its /readyz says why."
      - alert: CausalcastMemberPeerSilent
        expr: >-
          max without (state) (causalcast_peer_state{state=~"silent|refused"})
          unless on (job, instance) causalcast_store_ready
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} cannot reach {{ $labels.peer }}."
      - alert: CausalcastMemberAlone
        expr: >-
          causalcast_alone == 1
          unless on (job, instance) causalcast_store_ready
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} reaches no other member."
      - alert: CausalcastMemberBacklogFilling
        expr: >-
          causalcast_backlog_ratio > 0.5
          unless on (job, instance) causalcast_store_ready
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The backlog of {{ $labels.member }} is over half full. Bring the absent member back."
      - alert: CausalcastMemberLags
        expr: >-
          causalcast_link_lag_seconds > 30 unless causalcast_link_up == 0
          unless on (job, instance) causalcast_store_ready
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} is connected and does not keep up with {{ $labels.member }}."
      - alert: CausalcastMemberStabilityStalled
        expr: >-
          causalcast_unstable > 0 and changes(causalcast_stable_total[5m]) == 0
          unless on (job, instance) causalcast_store_ready
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Nothing becomes stable at {{ $labels.member }}. A member is absent, or takes no events."
      - alert: CausalcastMemberCertificateExpires
        expr: >-
          causalcast_certificate_due == 1
          unless on (job, instance) causalcast_store_ready
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.member }} expires soon, or has expired. Replace its files."
