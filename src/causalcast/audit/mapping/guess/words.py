"""What the words of logs usually mean. These are only hints: the order of an id's lines can overrule them."""

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

_VERBS: Final = {
    "dead_lettered": r"dead.?letter\w*|dlq|dlt|g[ai]v(e|es|ing) up|exhausted",
    "retried": r"retr(y|ying|ied)|re.?(queu|schedul)(e|ed|ing)|nack(ed|ing)?|back(ing)?.?off",
    "aborted": r"abort(ed|ing)?|roll(ed|ing)? ?back",
    "failed": r"fail(s|ed|ure)?|error|exception|unhandled|cannot|could not|unable|timed.?out|timeout",
    "unsubscribed": r"unsub\w*",
    "subscribed": r"sub|subscrib(e|ed|ing)",
    "published": r"pub|publish(ed|ing)?|produc(e|ed|ing)|sen[dt]|sending|emit(ted|ting)?|broadcast\w*|(en)?queu(ed|ing)"
    r"|enqueue|dispatch(ed|ing)?|push(ed|ing)?"
    r"|envi(ad[oa]s?|ando)|envoy(ée?|er)|publi(cad[oa]s?|cando|ée?)|inviat[oa]|gesendet|gönderil\w+|gửi|отправ\w+"
    r"|\w*(发送|发布|送信|전송|발행)\w*",
    "acknowledged": r"ack(ed)?|acknowledged?|done|handled|processed|succe(ss|eded|ssful)|completed?|finish(ed)?"
    r"|commit(ted)?|performed",
    "received": r"recv|receiv(e|ed|ing)|handl(e|ing)|process(ing)?|consum(e|ed|ing)|got"
    r"|start(ed|ing)?|begin|dequeued?|fetched|picked|heard|performing|executing"
    r"|rec[ei]bid[oa]s?|reçue?|ricevut[oa]|empfangen|al\u0131nd\u0131|nhận|получ\w+|\w*(收到|接收|消费|受信|수신)\w*",
}
"""The verbs of each event, and those for sending and receiving in other languages. A text means the first event whose
verb it contains."""
TAKING: Final = ("received", "acknowledged")
TROUBLE: Final = ("failed", "retried", "dead_lettered", "aborted")
_EXPRESSIONS: Final = {event: re.compile(rf"\b(?:{verbs})\b") for event, verbs in _VERBS.items()}
_JOINT: Final = re.compile(r"(?<=[a-z])(?=[A-Z])|_")
"""Matches the place between two words of a name in code."""
_NAMES: Final = {
    "event": r"event|action|op|operation|kind|type|msg|message|status|state|name",
    "process": r"process|instance|pod|container|worker|consumer|node|service|svc|app|application|component"
    r"|host|hostname",
    "id": r"uuid|id|key",
    "topic": r"topic|subject|channel|routing_?key|queue|stream|destination",
    "time": r"timestamp|time|ts|date|datetime|at",
    "group": r"group",
    "service": r"service|svc|app|application",
    "key": r"(?<!routing_)key",
    "partition": r"partition|shard",
    "offset": r"offset",
}
"""Words in the name of a field, the most telling first."""
_SIDES: Final = {
    1: re.compile(r"produc(er|tor)|publish|sender|(?<![a-z])pub(?![a-z])"),
    -1: re.compile(r"consum|subscrib|receiver|listener|(?<![a-z])sub(?![a-z])"),
}
_SIDES_OF_LOGS: Final = {1: re.compile(r"generator|emitter|simulator|talker"), -1: re.compile(r"worker|processor")}
"""More such names. In a line they may be any thread or class."""
LEVELS: Final = frozenset(
    {"TRACE", "DEBUG", "INFO", "SUCCESS", "NOTICE", "WARN", "WARNING", "ERROR", "CRITICAL", "FATAL"}
)


@lru_cache(maxsize=4096)
def event_meant_by(text: str) -> str | None:
    """Return the event that a word or sentence seems to mean."""
    spaced = _JOINT.sub(" ", text).lower()
    return next((event for event, verbs in _EXPRESSIONS.items() if verbs.search(spaced)), None)


@lru_cache(maxsize=4096)
def side_named_by(process: str) -> int:
    """Return 1 if a process is named like a publisher, -1 if like a consumer, and else 0."""
    return sum(side for side, names in _SIDES.items() if names.search(process.lower()))


@lru_cache(maxsize=4096)
def side_of_log(log: str) -> int:
    """Return 1 if a log is named like a publisher's, -1 if like a consumer's, and else 0."""
    return side_named_by(log) or sum(side for side, names in _SIDES_OF_LOGS.items() if names.search(log.lower()))


@lru_cache(maxsize=4096)
def rank_of(path: str, field: str) -> int | None:
    """Return how well a path's name fits a field, where 0 is best, or `None` if the name does not fit."""
    words = re.sub(r"(?<=[a-z])(?=[A-Z])|\W", "_", path).lower()
    hints = enumerate(_NAMES[field].split("|"))
    return next((rank for rank, hint in hints if re.search(rf"(^|_){hint}(_?name|_?id)?$", words)), None)


def named_like(paths: Iterable[str], field: str) -> list[str]:
    """Return the paths whose names fit a field, the best first."""
    ranks = {path: rank for path in paths if (rank := rank_of(path, field)) is not None}
    return sorted(ranks, key=ranks.__getitem__)


def is_plain_word(word: str) -> bool:
    """Return whether a word is no name in code, such as `SendMailJob` or `on_message`."""
    return _JOINT.search(word) is None
