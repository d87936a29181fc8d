"""This module says what the store's own fields of INFO mean. The manual's tables and the metrics' help come from it."""

from typing import Final

CAUSAL_FIELDS: Final = {
    "site": "The name of this site.",
    "identity": "The site's name, with a suffix if it has rejoined after an eviction, a restore or a lost disk.",
    "site_address": "The address at which other sites reach this site.",
    "store_format": "The version of the data format that this site writes.",
    "sites": "Sites in the store, this site included.",
    "sites_connected": "Sites that can be reached, this site included.",
    "unready": "Empty, or why the site is not ready: it is unfit, or cannot serve a home or place that lists it yet.",
    "unfit": "Empty, or what keeps the site from serving: disk, quorum or deliveries.",
    "accepts_writes": "0 while the site refuses writes, or has them wait.",
    "write_refusal": "Empty, or the error that a write gets now: MISCONF, BACKLOG, NOREPLICAS or OOM.",
    "isolated": "1 while the site connects to no other site, because its pinned journal is at a new address.",
    "unstable_batches": "Batches of this site's writes that some site may lack.",
    "oldest_unstable_seconds": "Age of the oldest write of this process that some site may lack.",
    "behind_seconds": "While the site catches up at its start: the age of the last write that it has applied.",
    "stale_seconds": "For how long a write of another site has been on its way to this site, at least.",
    "stale_waits_for": "The site whose write has been on its way for stale_seconds.",
    "backlog_bytes": "Bytes kept on disk for unreachable sites.",
    "backlog_limit": "The limit on backlog_bytes, which is the setting backlog.",
    "backlog_full_seconds": "The time until the backlog for an unreachable site is full, or 0 if it is not growing.",
    "disk_bytes": "The size of the journal's disk; 0 without a journal.",
    "disk_free_bytes": "The free space on the journal's disk.",
    "certificate_expires_at": "When the first of the site's TLS certificates expires, in seconds since 1970, or 0.",
    "certificate_due": "1 if a certificate has less than 14 days and less than a fifth of its life left.",
    "total_net_repl_input_bytes": "Bytes read from other sites.",
    "total_net_repl_output_bytes": "Bytes written to other sites, after compression.",
    "total_net_repl_saved_bytes": "Bytes that compression has spared this site from sending.",
    "unsettled_keys": "Keys that still carry CRDT metadata. It is 0 soon after all sites have all writes.",
    "unsettled_bytes": (
        "Estimated bytes of CRDT metadata, once writes have been unstable for a second. They count in "
        "used_memory, but not towards maxmemory."
    ),
    "unsettled_limit": "The limit on unsettled_bytes, at which the backlog counts as full. See backlog-memory.",
    "clocks_off": "Sites whose clocks differ from this site's by over 3 s. That shifts TTLs and last-writer-wins.",
    "homes_here": "Homes whose leader is this site.",
    "homes_unreachable": "Homes whose leader this site cannot reach.",
    "homes_settled": "0 while the table of homes changes, or this site does not vote yet.",
    "voters_gone": "Sites that a home with several sites lists, and that are not in the store.",
    "homes_cover_tags": "1 if the patterns of homes also match keys by their hash tags.",
    "places_here": "Places that this site holds.",
    "places_elsewhere": "Places that this site does not hold.",
    "places_unreachable": "Places of which this site can reach no holder.",
    "places_incomplete": "Places that some listed site does not hold yet.",
    "places_changing": "Changes of places that are under way.",
    "places_kept": "Places whose keys this site keeps in a file until a holder has shown that it has them.",
    "places_in_conflict": "Files with kept keys of places that were recreated. An operator must decide on them.",
    "places_behind": "Places that lack a write which this site cannot fetch. All later writes wait for that write.",
    "places_wait_for": "The site that made the write for which this site waits.",
    "voided_batches": "Batches for a place that this process has skipped, because all sites that had them are gone.",
    "comparisons": "Comparisons of the data with other sites that this site has completed.",
    "differing_keys": "Keys known to differ at another site after the same writes; at most 32 for each site.",
    "causal_conflict": "Empty, or a description of a split brain that an operator must resolve.",
    "causal_exposure": "Empty, or a warning that anyone who reaches the site can join the store.",
    "causal_difference": "Empty, or the sites and keys that the comparisons have found to differ.",
    "missing_homes": "The options to add, because two sites pop or lock keys that have no home.",
    "held_messages": "Published messages that wait in memory for an unreachable site.",
    "dropped_messages": "Published messages that this site dropped unsent, or received over a minute late.",
    "lost_commands": "Commands that this process has written to the file of lost writes.",
    "lost_batches": "Batches that this process has listed as lost: certain, unproven, and given_up_ranges.",
    "conflicts": (
        "Arriving writes that met a concurrent write at their key: of the same type (value), of another type (type), "
        "as a removal (removal) or under an ended lease (lease); and repairs after an expiry (expiry). These merge "
        "by themselves."
    ),
}
"""The fields of the section `causal`, in their order, but for the lines `linkN`."""

LINK_FIELDS: Final = {
    "site": "The name of the other site.",
    "up": "1 if the other site can be reached.",
    "lag_writes": "Writes of this site that the other site has not acknowledged.",
    "lag_seconds": "Age of the oldest write of this site that the other site has not acknowledged.",
    "kept_bytes": "Bytes kept, in memory or on disk, until the other site has them.",
    "round_trip_ms": "The least of the link's recent round trips; 0 before the first is measured.",
    "sent_bytes": "Bytes that this process has written to the other site.",
    "received_bytes": "Bytes that this process has read from the other site.",
    "queued_bytes": "Bytes of messages that wait for the link, or for the other site's acknowledgement.",
    "stale_seconds": "For how long a write of the other site has been on its way, at least.",
    "relayed_by": "The site that passes the other site's writes on while this link is down or far behind.",
    "clock_offset_ms": "How far the other site's clock is ahead.",
    "newest_format": "The newest data format that the other site can read.",
    "homes_differ": "1 if the other site was started with other options for homes.",
}
"""The parts of a line `linkN`, of which there is one for each other site."""

BACKUP_FIELDS: Final = {
    "rdb_changes_since_last_save": (
        "Writes of all sites since the last backup. Counting stops at 100,000, or at the schedule's largest count. "
        "After a start, each key counts as one write."
    ),
    "rdb_bgsave_in_progress": "1 while a backup is being made.",
    "rdb_last_save_time": (
        "When the last backup was made, in seconds since 1970, or 0. After a start it is the time of the file."
    ),
    "rdb_last_bgsave_status": "The outcome of the last attempt: ok or err.",
    "rdb_last_bgsave_time_sec": "How long the last backup took.",
    "rdb_current_bgsave_time_sec": "How long the current backup has run, or -1.",
    "rdb_saves": "Backups since the start.",
    "rdb_last_save_keys": "Keys in the last backup.",
    "rdb_last_save_bytes": "Size of the last backup.",
    "rdb_last_error": "Empty, or why the last attempt has failed.",
}
"""The fields of the section `persistence` that are about backups."""
