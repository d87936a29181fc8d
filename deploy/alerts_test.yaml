# Each series is healthy for an hour and then is not.
rule_files: [alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_ready{site="paris"}', values: 1x60 stale}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastNoSite}
      - eval_time: 140m
        alertname: CausalcastNoSite
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "No site of the store reports, or no member at all. Look for their pods."
  - interval: 1m
    input_series:
      - {series: 'up{job="causalcast",instance="paris:9400"}', values: 1x60 0x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastSiteDown}
      - eval_time: 140m
        alertname: CausalcastSiteDown
        exp_alerts:
          - exp_labels: {severity: critical, job: causalcast, instance: "paris:9400"}
            exp_annotations:
              summary: "paris:9400 does not answer. Look at its log."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_ready{site="paris"}', values: 1x60 0x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastSiteNotReady}
      - eval_time: 140m
        alertname: CausalcastSiteNotReady
        exp_alerts:
          - exp_labels: {severity: warning, site: paris}
            exp_annotations:
              summary: "paris is still loading, joining or catching up. Its /readyz says what it waits for."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_accepts_writes{site="paris"}', values: 1x60 0x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastWritesRefused}
      - eval_time: 140m
        alertname: CausalcastWritesRefused
        exp_alerts:
          - exp_labels: {severity: critical, site: paris}
            exp_annotations:
              summary: "paris refuses writes. Its disk, backlog or memory is full, or it lacks other sites."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_link_up{site="paris",peer="tokyo"}', values: 1x60 0x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastLinkDown}
      - eval_time: 140m
        alertname: CausalcastLinkDown
        exp_alerts:
          - exp_labels: {severity: warning, site: paris, peer: tokyo}
            exp_annotations:
              summary: "paris cannot reach tokyo."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_link_lag_seconds{site="paris",peer="tokyo"}', values: 2x60 45x90}
      - {series: 'causalcast_store_link_up{site="paris",peer="tokyo"}', values: 1x60 1x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastSiteLags}
      - eval_time: 140m
        alertname: CausalcastSiteLags
        exp_alerts:
          - exp_labels: {severity: warning, site: paris, peer: tokyo}
            exp_annotations:
              summary: "tokyo is connected and does not keep up with paris."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_backlog_bytes{site="paris"}', values: 400x60 600x90}
      - {series: 'causalcast_store_backlog_limit{site="paris"}', values: 1000x60 1000x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastBacklogFilling}
      - eval_time: 140m
        alertname: CausalcastBacklogFilling
        exp_alerts:
          - exp_labels: {severity: warning, site: paris}
            exp_annotations:
              summary: "The backlog of paris is over half full, or fills within a day. Bring back the missing site."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_unsettled_bytes{site="paris"}', values: 400x60 600x90}
      - {series: 'causalcast_store_unsettled_limit{site="paris"}', values: 1000x60 1000x90}
      - {series: 'causalcast_store_used_memory{site="paris"}', values: 1000x60 1200x90}
      - {series: 'causalcast_store_maxmemory{site="paris"}', values: 1000x60 1000x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastBacklogFilling}
      - {eval_time: 140m, alertname: CausalcastMemoryNearlyFull}
      - eval_time: 140m
        alertname: CausalcastBacklogFilling
        exp_alerts:
          - exp_labels: {severity: warning, site: paris}
            exp_annotations:
              summary: "The backlog of paris is over half full, or fills within a day. Bring back the missing site."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_used_memory{site="paris"}', values: 500x60 950x90}
      - {series: 'causalcast_store_maxmemory{site="paris"}', values: 1000x60 1000x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastMemoryNearlyFull}
      - eval_time: 140m
        alertname: CausalcastMemoryNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, site: paris}
            exp_annotations:
              summary: "paris is near maxmemory and evicts nothing. Writes will get -OOM."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_causal_conflict{site="paris"}', values: 0x60 1x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastSitesInConflict}
      - eval_time: 140m
        alertname: CausalcastSitesInConflict
        exp_alerts:
          - exp_labels: {severity: critical, site: paris}
            exp_annotations:
              summary: "paris has a split brain with another site. Resolve it with CAUSAL RESYNC."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_differing_keys{site="paris"}', values: 0x60 3x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastDataDiffers}
      - eval_time: 140m
        alertname: CausalcastDataDiffers
        exp_alerts:
          - exp_labels: {severity: critical, site: paris}
            exp_annotations:
              summary: "paris differs from another site after the same writes. See CAUSAL DIFFERENCES."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_lost_commands_total{site="paris"}', values: 0x60 7x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastWritesLost}
      - eval_time: 140m
        alertname: CausalcastWritesLost
        exp_alerts:
          - exp_labels: {severity: critical, site: paris}
            exp_annotations:
              summary: "paris has writes that the store lacks. See CAUSAL LOST LIST."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_clocks_off{site="paris"}', values: 0x60 1x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastClocksOff}
      - eval_time: 140m
        alertname: CausalcastClocksOff
        exp_alerts:
          - exp_labels: {severity: warning, site: paris}
            exp_annotations:
              summary: "The clock of paris is seconds off that of another site."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_missing_home{site="paris",option="--home-for celery=paris"}', values: _x60 1x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastHomeMissing}
      - eval_time: 140m
        alertname: CausalcastHomeMissing
        exp_alerts:
          - exp_labels: {severity: warning, site: paris, option: "--home-for celery=paris"}
            exp_annotations:
              summary: "Two sites pop or lock keys without a home. Add --home-for celery=paris."
  - interval: 1m
    input_series:
      - {series: 'causalcast_isolated{member="paris"}', values: 0x60 1x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastSiteIsolated}
      - eval_time: 140m
        alertname: CausalcastSiteIsolated
        exp_alerts:
          - exp_labels: {severity: critical, member: paris}
            exp_annotations:
              summary: "paris is at a new address. Unless it is a copy, do what its log says."
  - interval: 1m
    input_series:
      - {series: 'causalcast_exposure{member="paris"}', values: 0x60 1x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastAnyoneCanJoin}
      - eval_time: 140m
        alertname: CausalcastAnyoneCanJoin
        exp_alerts:
          - exp_labels: {severity: warning, member: paris}
            exp_annotations:
              summary: "Whoever reaches paris can join and has all data. Remove the secret none."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_last_backup_failed{site="paris"}', values: 0x60 1x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastBackupFailed}
      - eval_time: 140m
        alertname: CausalcastBackupFailed
        exp_alerts:
          - exp_labels: {severity: warning, site: paris}
            exp_annotations:
              summary: "The last backup of paris has failed. Its log says why."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_last_backup_timestamp_seconds{site="paris"}', values: 0x60 -100000x90}
      - {series: 'causalcast_store_changes_since_backup{site="paris"}', values: 5x60 5x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastBackupOld}
      - eval_time: 140m
        alertname: CausalcastBackupOld
        exp_alerts:
          - exp_labels: {severity: warning, site: paris}
            exp_annotations:
              summary: "paris has writes that no backup of the last 26 hours holds."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_homes_unreachable{site="paris"}', values: 0x60 1x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastHomeUnreachable}
      - eval_time: 140m
        alertname: CausalcastHomeUnreachable
        exp_alerts:
          - exp_labels: {severity: critical, site: paris}
            exp_annotations:
              summary: "paris cannot write some keys. CAUSAL HOMES shows which leader is missing."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_places_unreachable{site="paris"}', values: 0x60 1x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastPlaceUnreachable}
      - eval_time: 140m
        alertname: CausalcastPlaceUnreachable
        exp_alerts:
          - exp_labels: {severity: critical, site: paris}
            exp_annotations:
              summary: "paris cannot serve some keys. CAUSAL PLACES shows the unreachable holders."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_places_behind{site="paris",peer="london"}', values: _x60 1x90}
      - {series: 'causalcast_store_places_in_conflict{site="paris"}', values: 0x60 1x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastPlaceBehind}
      - eval_time: 140m
        alertname: CausalcastPlaceBehind
        exp_alerts:
          - exp_labels: {severity: critical, site: paris, peer: london}
            exp_annotations:
              summary: "paris waits for a write of london to a place. Connect them."
      - {eval_time: 55m, alertname: CausalcastPlaceInConflict}
      - eval_time: 140m
        alertname: CausalcastPlaceInConflict
        exp_alerts:
          - exp_labels: {severity: critical, site: paris}
            exp_annotations:
              summary: "paris has kept keys that the store has gone on without. Its log names the file."
  # No alarm for a cache that evicts, a site without maxmemory, the lag of an absent site, or a loss of days ago.
  - interval: 2m
    input_series:
      - {series: 'causalcast_store_used_memory{site="cache"}', values: 1000x60}
      - {series: 'causalcast_store_maxmemory{site="cache"}', values: 1000x60}
      - {series: 'causalcast_store_evicted_keys_total{site="cache"}', values: 0+9x60}
      - {series: 'causalcast_store_used_memory{site="paris"}', values: 1000x60}
      - {series: 'causalcast_store_maxmemory{site="paris"}', values: 0x60}
      - {series: 'causalcast_store_link_lag_seconds{site="paris",peer="tokyo"}', values: 0+120x60}
      - {series: 'causalcast_store_link_up{site="paris",peer="tokyo"}', values: 0x60}
      - {series: 'causalcast_store_lost_commands_total{site="paris"}', values: 7x800}
    alert_rule_test:
      - {eval_time: 1h, alertname: CausalcastMemoryNearlyFull}
      - {eval_time: 1h, alertname: CausalcastSiteLags}
      - {eval_time: 25h, alertname: CausalcastWritesLost}
  - interval: 5m
    input_series:
      - {series: 'causalcast_store_last_backup_timestamp_seconds{site="paris"}', values: 0x340}
      - {series: 'causalcast_store_changes_since_backup{site="paris"}', values: 5x340}
    alert_rule_test:
      - {eval_time: 25h, alertname: CausalcastBackupOld}
      - eval_time: 27h
        alertname: CausalcastBackupOld
        exp_alerts:
          - exp_labels: {severity: warning, site: paris}
            exp_annotations:
              summary: "paris has writes that no backup of the last 26 hours holds."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_unfit{site="paris",trouble="disk"}', values: _x60 1x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastSiteUnfit}
      - eval_time: 140m
        alertname: CausalcastSiteUnfit
        exp_alerts:
          - exp_labels: {severity: critical, site: paris, trouble: disk}
            exp_annotations:
              summary: "paris cannot serve because of its disk. Its /readyz says what it waits for."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_backlog_full_seconds{site="paris"}', values: 0x60 7200x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastBacklogFilling}
      - eval_time: 140m
        alertname: CausalcastBacklogFilling
        exp_alerts:
          - exp_labels: {severity: warning, site: paris}
            exp_annotations:
              summary: "The backlog of paris is over half full, or fills within a day. Bring back the missing site."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_disk_bytes{site="paris"}', values: 20e9x150}
      - {series: 'causalcast_store_disk_free_bytes{site="paris"}', values: 3e9x60 1e9x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastDiskNearlyFull}
      - eval_time: 140m
        alertname: CausalcastDiskNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, site: paris}
            exp_annotations:
              summary: "The disk of paris is nearly full. Free some space."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_certificate_due{site="paris"}', values: 0x60 1x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastCertificateExpires}
      - eval_time: 140m
        alertname: CausalcastCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, site: paris}
            exp_annotations:
              summary: "A certificate of paris expires soon, or has expired. Replace its files."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_voters_gone{site="paris"}', values: 0x60 1x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastVoterGone}
      - eval_time: 140m
        alertname: CausalcastVoterGone
        exp_alerts:
          - exp_labels: {severity: warning, site: paris}
            exp_annotations:
              summary: "A home at paris lists a voter that is no longer in the store. See CAUSAL HOMES."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_homes_settled{site="paris"}', values: 1x60 0x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastHomesUnsettled}
      - eval_time: 140m
        alertname: CausalcastHomesUnsettled
        exp_alerts:
          - exp_labels: {severity: warning, site: paris}
            exp_annotations:
              summary: "The homes at paris are changing, or it does not vote yet. It needs an unreachable site."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_places_incomplete{site="paris"}', values: 0x60 1x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastPlaceIncomplete}
      - eval_time: 140m
        alertname: CausalcastPlaceIncomplete
        exp_alerts:
          - exp_labels: {severity: warning, site: paris}
            exp_annotations:
              summary: "A place at paris has fewer holders than it lists. See CAUSAL PLACES."
  - interval: 1m
    input_series:
      - {series: 'causalcast_store_places_changing{site="paris"}', values: 0x60 1x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastPlaceChanging}
      - eval_time: 140m
        alertname: CausalcastPlaceChanging
        exp_alerts:
          - exp_labels: {severity: warning, site: paris}
            exp_annotations:
              summary: "A change of places at paris does not end. It may need an unreachable site."
  - interval: 1m
    input_series:
      - {series: 'causalcast_conflict{member="hq"}', values: 0x60 1x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastMemberConflict}
      - eval_time: 140m
        alertname: CausalcastMemberConflict
        exp_alerts:
          - exp_labels: {severity: critical, member: hq}
            exp_annotations:
              summary: "hq sees a split brain. `causalcast status` names the other side."
  - interval: 1m
    input_series:
      - {series: 'causalcast_difference{member="hq"}', values: 0x60 1x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastMemberDataDiffers}
      - eval_time: 140m
        alertname: CausalcastMemberDataDiffers
        exp_alerts:
          - exp_labels: {severity: critical, member: hq}
            exp_annotations:
              summary: "hq has other data than a member with the same messages. See its log."
  - interval: 1m
    input_series:
      - {series: 'causalcast_missed_total{member="hq"}', values: 0x100 7x50}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastMemberMissedMessages}
      - eval_time: 140m
        alertname: CausalcastMemberMissedMessages
        exp_alerts:
          - exp_labels: {severity: critical, member: hq}
            exp_annotations:
              summary: "hq has a gap, and will never get those messages. See its log."
  - interval: 1m
    input_series:
      - {series: 'causalcast_up{member="hq"}', values: 1x60 0x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastMemberNotRunning}
      - eval_time: 140m
        alertname: CausalcastMemberNotRunning
        exp_alerts:
          - exp_labels: {severity: warning, member: hq}
            exp_annotations:
              summary: "hq hangs, or is not in its group. Its /readyz says why."
  - interval: 1m
    input_series:
      - {series: 'causalcast_peer_state{member="hq",peer="hq.a",state="up"}', values: 1x60 stale}
      - {series: 'causalcast_peer_state{member="hq",peer="hq.a",state="silent"}', values: _x61 1x76 stale}
      - {series: 'causalcast_peer_state{member="hq",peer="hq.a",state="refused"}', values: _x138 1x12}
      - {series: 'causalcast_peer_state{member="hq",peer="hq.b",state="not watched"}', values: 1x150}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastMemberPeerSilent}
      - eval_time: 140m
        alertname: CausalcastMemberPeerSilent
        exp_alerts:
          - exp_labels: {severity: warning, member: hq, peer: hq.a}
            exp_annotations:
              summary: "hq cannot reach hq.a."
  - interval: 1m
    input_series:
      - {series: 'causalcast_alone{member="hq"}', values: 0x60 1x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastMemberAlone}
      - eval_time: 140m
        alertname: CausalcastMemberAlone
        exp_alerts:
          - exp_labels: {severity: warning, member: hq}
            exp_annotations:
              summary: "hq reaches no other member."
  - interval: 1m
    input_series:
      - {series: 'causalcast_backlog_ratio{member="hq"}', values: 0.4x60 0.6x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastMemberBacklogFilling}
      - eval_time: 140m
        alertname: CausalcastMemberBacklogFilling
        exp_alerts:
          - exp_labels: {severity: warning, member: hq}
            exp_annotations:
              summary: "The backlog of hq is over half full. Bring the absent member back."
  - interval: 1m
    input_series:
      - {series: 'causalcast_link_lag_seconds{member="hq",peer="slow"}', values: 2x60 45x90}
      - {series: 'causalcast_link_up{member="hq",peer="slow"}', values: 1x150}
      - {series: 'causalcast_link_lag_seconds{member="hq",peer="away"}', values: 0+60x150}
      - {series: 'causalcast_link_up{member="hq",peer="away"}', values: 0x150}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastMemberLags}
      - eval_time: 140m
        alertname: CausalcastMemberLags
        exp_alerts:
          - exp_labels: {severity: warning, member: hq, peer: slow}
            exp_annotations:
              summary: "slow is connected and does not keep up with hq."
  - interval: 1m
    input_series:
      - {series: 'causalcast_unstable{member="hq"}', values: 5x150}
      - {series: 'causalcast_stable_total{member="hq"}', values: 0+9x60 540x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastMemberStabilityStalled}
      - eval_time: 140m
        alertname: CausalcastMemberStabilityStalled
        exp_alerts:
          - exp_labels: {severity: warning, member: hq}
            exp_annotations:
              summary: "Nothing becomes stable at hq. A member is absent, or takes no events."
  - interval: 1m
    input_series:
      - {series: 'causalcast_certificate_due{member="hq"}', values: 0x60 1x90}
    alert_rule_test:
      - {eval_time: 55m, alertname: CausalcastMemberCertificateExpires}
      - eval_time: 140m
        alertname: CausalcastMemberCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, member: hq}
            exp_annotations:
              summary: "A certificate of hq expires soon, or has expired. Replace its files."
  - name: a gap before the first scrape is reported for an hour, and an idle node without a store is healthy
    interval: 1m
    input_series:
      - {series: 'causalcast_up{member="hq"}', values: 1x150}
      - {series: 'causalcast_missed_total{member="hq"}', values: 7x150}
      - {series: 'causalcast_unstable{member="hq"}', values: 0x150}
      - {series: 'causalcast_stable_total{member="hq"}', values: 9x150}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS)
        eval_time: 55m
        exp_samples: [{labels: '{alertname="CausalcastMemberMissedMessages"}', value: 1}]
      - {expr: ALERTS, eval_time: 140m}
  - name: a site raises only the store's alerts, and is missed beside healthy nodes
    interval: 1m
    input_series:
      - {series: 'causalcast_up{instance="hq"}', values: 1x150}
      - {series: 'causalcast_store_ready{instance="paris"}', values: 1x60 stale}
      - {series: 'causalcast_conflict{instance="paris"}', values: 1x60 stale}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 55m}
      - expr: count by (alertname) (ALERTS)
        eval_time: 140m
        exp_samples: [{labels: '{alertname="CausalcastNoSite"}', value: 1}]
