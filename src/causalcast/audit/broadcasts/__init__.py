"""The audit of a broadcast: happens-before from the logs, and the properties judged by that order.

When the audit tells loss from absence, a `leave` counts from the member's last event in the topic, but from at most 10
s before its row.
"""
