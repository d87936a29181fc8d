"""Write `deploy/alerts.yaml` from the store's problems and a member's alerts; `--check` only compares it."""

import json
import sys
from collections.abc import Iterable, Iterator

from causalcast.store.operating.problems import TABLE, Alert
from marked import DOCS, store

HEAD = """\
# Alert rules for Prometheus. They expect the nodes and sites in a job named causalcast, or with
# the label of the pods in the manifests, which the usual job for annotated pods copies.
# tools/scripts/alert_rules.py writes this file. The store's rules are those of `causalcast check-store`.
# Test them with: promtool test rules deploy/alerts_test.yaml
groups:
"""

MEMBER_ALERTS = {
    Alert(
        "CausalcastMemberConflict",
        "critical",
        "1m",
        "causalcast_conflict == 1",
        "{{ $labels.member }} sees a split brain. `causalcast status` names the other side.",
    ): "guide/failures.md#split-brain",
    Alert(
        "CausalcastMemberDataDiffers",
        "critical",
        "1m",
        "causalcast_difference == 1",
        "{{ $labels.member }} has other data than a member with the same messages. See its log.",
    ): "operate/troubleshooting.md#nodes-and-python-programs",
    Alert(
        "CausalcastMemberMissedMessages",
        "critical",
        "",
        "causalcast_missed_total > 0\nunless causalcast_missed_total == causalcast_missed_total offset 1h",
        "{{ $labels.member }} has a gap, and will never get those messages. See its log.",
        "Unlike increase(), this also sees a gap from before the first scrape.",
    ): "guide/failures.md#unreachable-members",
    Alert(
        "CausalcastMemberNotRunning",
        "warning",
        "15m",
        '(causalcast_up == 0 or causalcast_phase{phase!="member"})',
        "{{ $labels.member }} hangs, or is not in its group. Its /readyz says why.",
    ): "operate/troubleshooting.md#it-does-not-start",
    Alert(
        "CausalcastMemberPeerSilent",
        "warning",
        "5m",
        'max without (state) (causalcast_peer_state{state=~"silent|refused"})',
        "{{ $labels.member }} cannot reach {{ $labels.peer }}.",
    ): "operate/troubleshooting.md#members-cannot-connect",
    Alert(
        "CausalcastMemberAlone",
        "warning",
        "5m",
        "causalcast_alone == 1",
        "{{ $labels.member }} reaches no other member.",
    ): "operate/troubleshooting.md#members-cannot-connect",
    Alert(
        "CausalcastMemberBacklogFilling",
        "warning",
        "5m",
        "causalcast_backlog_ratio > 0.5",
        "The backlog of {{ $labels.member }} is over half full. Bring the absent member back.",
    ): "operate/troubleshooting.md#a-broadcast-hangs",
    Alert(
        "CausalcastMemberLags",
        "warning",
        "5m",
        "causalcast_link_lag_seconds > 30 unless causalcast_link_up == 0",
        "{{ $labels.peer }} is connected and does not keep up with {{ $labels.member }}.",
    ): "operate/troubleshooting.md#a-member-lags",
    Alert(
        "CausalcastMemberStabilityStalled",
        "warning",
        "10m",
        "causalcast_unstable > 0 and changes(causalcast_stable_total[5m]) == 0",
        "Nothing becomes stable at {{ $labels.member }}. A member is absent, or takes no events.",
    ): "operate/troubleshooting.md#nothing-becomes-stable",
    Alert(
        "CausalcastMemberCertificateExpires",
        "warning",
        "5m",
        "causalcast_certificate_due == 1",
        "A certificate of {{ $labels.member }} expires soon, or has expired. Replace its files.",
    ): "operate/security.md#tls",
}
"""The alerts on any member's metrics, each with the manual's section that has its remedy."""
NOT_AT_A_SITE = "unless on (job, instance) causalcast_store_ready"
"""A site serves a member's metrics too, and the store's rules have better advice for it."""


def lines_of(alert: Alert) -> Iterator[str]:
    """The lines of one rule, without the indentation of the list."""
    if alert.comment:
        yield f"# {alert.comment}"
    yield f"- alert: {alert.name}"
    if "\n" in alert.expression:
        yield "  expr: >-"
        yield from (f"    {line}" for line in alert.expression.splitlines())
    else:
        yield f"  expr: {alert.expression}"
    if alert.lasting:
        yield f"  for: {alert.lasting}"
    yield f"  labels: {{severity: {alert.severity}}}"
    yield "  annotations:"
    yield f"    summary: {json.dumps(alert.summary)}"


def group(name: str, alerts: Iterable[Alert]) -> str:
    """The text of one group of rules."""
    return f"  - name: {name}\n    rules:\n" + "".join(f"      {line}\n" for each in alerts for line in lines_of(each))


if __name__ == "__main__":
    of_members = [alert._replace(expression=f"{alert.expression}\n{NOT_AT_A_SITE}") for alert in MEMBER_ALERTS]
    rules = group("causalcast-store", (kind.alert for kind in TABLE)) + group("causalcast-members", of_members)
    sys.exit(store(DOCS.parent / "deploy/alerts.yaml", HEAD + rules, "alert_rules.py"))
