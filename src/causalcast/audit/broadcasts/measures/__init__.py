"""The measures of a broadcast: latency, stability delay, sizes and entitlements, as sums that tasks can add up."""
