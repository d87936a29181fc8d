"""The names that experiments had in earlier releases. They were released, so they keep working."""

from typing import Final

_CURRENT: Final = {
    "000-causal-order": "cptcast-causal-order",
    "000-failures": "cptcast-failures",
    "000-formulas": "cptcast-formulas",
    "000-latency": "cptcast-latency",
    "000-modes": "cptcast-modes",
    "000-redundancy": "cptcast-redundancy",
    "000-tree": "cptcast-tree",
    "000-views": "cptcast-views",
    "001-causal-order": "pc-broadcast-causal-order",
    "001-figures": "pc-broadcast-figures",
    "001-paths": "pc-broadcast-paths",
    "001-spray": "pc-broadcast-spray",
    "001-table-1": "pc-broadcast-table-1",
    "001-vectors": "pc-broadcast-vectors",
    "002-causal-aggregation-1024": "causal-aggregation-1024",
    "002-causal-aggregation-256": "causal-aggregation-256",
    "002-causal-aggregation-entries": "causal-aggregation-entries",
    "002-causal-aggregation-moments-large": "causal-aggregation-moments-large",
    "002-causal-aggregation-moments": "causal-aggregation-moments",
    "002-causal-aggregation-single-tree-large": "causal-aggregation-single-tree-large",
    "002-causal-aggregation-single-tree": "causal-aggregation-single-tree",
    "002-causal-aggregation-sizes": "causal-aggregation-sizes",
    "002-causal-aggregation-trees": "causal-aggregation-trees",
    "002-causal-aggregation": "causal-aggregation",
    "002-examples": "vcube-examples",
    "002-publish-subscribe-answers": "vcube-ps-answers",
    "002-publish-subscribe-brokers": "vcube-ps-brokers",
    "002-publish-subscribe-churn-rates-srpt": "vcube-ps-churn-rates-srpt",
    "002-publish-subscribe-churn-rates-vcube-ps": "vcube-ps-churn-rates-vcube-ps",
    "002-publish-subscribe-churn": "vcube-ps-churn",
    "002-publish-subscribe-formulas": "vcube-ps-formulas",
    "002-publish-subscribe-one-publisher": "vcube-ps-one-publisher",
    "002-publish-subscribe-order": "vcube-ps-order",
    "002-publish-subscribe-publishers-4096": "vcube-ps-publishers-4096",
    "002-publish-subscribe-publishers": "vcube-ps-publishers",
    "002-publish-subscribe-queues-srpt": "vcube-ps-queues-srpt",
    "002-publish-subscribe-queues-vcube-ps": "vcube-ps-queues-vcube-ps",
    "002-publish-subscribe-subscribers": "vcube-ps-subscribers",
    "002-publish-subscribe-topics": "vcube-ps-topics",
    "002-tree-diagnosis": "vcube-tree-diagnosis",
    "002-trees": "vcube-trees",
    "004-checker": "tcb-checker",
    "004-experiment-2-slow-link": "tcb-slow-link",
    "004-experiment-3": "tcb-constant-rate",
    "004-experiments-1-2": "tcb-vectors",
    "004-formulas": "tcb-formulas",
    "004-membership-hour": "tcb-membership-hour",
}
_FIRST: Final = {current: first for first, current in _CURRENT.items()}
MERGED: Final = {
    f"causal-aggregation-{part}": "causal-aggregation" for part in ("256", "1024", "sizes", "moments", "moments-large")
}
"""Experiments that are no longer bundled, and the one that has taken the place of each."""


def current_name(name: str) -> str:
    """The name under which an experiment is bundled and shown."""
    renamed = _CURRENT.get(name, name)
    return MERGED.get(renamed, renamed)


def first_name(name: str) -> str:
    """The name under which an experiment was first released, and which listings for programs keep."""
    return _FIRST.get(name, name)
