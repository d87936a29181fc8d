"""The audit: the logs of queues and broadcasts, checked for loss, repetition and order."""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Any

from causalcast.audit.errors import AuditError, EnvironmentUnusable, InputUnusable
from causalcast.audit.result import AuditResult, Finding, QueueFinding
from causalcast.support.extras import require

if TYPE_CHECKING:
    from causalcast.audit.pipeline import SessionAudit, audit_in_session, run_audit
    from causalcast.audit.queues.monitor.stream import as_kafka_records, monitor_queue
    from causalcast.audit.testing import assert_causal
    from causalcast.audit.watching import WatchResult, watch

__all__ = [
    "AuditError",
    "AuditResult",
    "EnvironmentUnusable",
    "Finding",
    "InputUnusable",
    "QueueFinding",
    "SessionAudit",
    "WatchResult",
    "as_kafka_records",
    "assert_causal",
    "audit_in_session",
    "monitor_queue",
    "run_audit",
    "watch",
]
_MODULES = {
    "monitor_queue": "queues.monitor.stream",
    "as_kafka_records": "queues.monitor.stream",
    "assert_causal": "testing",
    "watch": "watching",
    "WatchResult": "watching",
}


def __getattr__(name: str) -> Any:
    # On demand: the errors and the pictures are used where the extra is not installed.
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    require("the audit", "audit-local", "pyarrow", "numpy", "jinja2", "filelock")
    return getattr(importlib.import_module(f"{__name__}.{_MODULES.get(name, 'pipeline')}"), name)
