"""Escaping of control characters, so that names, keys and peers' texts cannot forge log lines or control a terminal.

Modules that log such text call `printable` on it, or get their logger from `logger_named`.
"""

import logging
import re
from typing import Final

_CONTROL: Final = re.compile("[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")
"""Control characters, Unicode's line breaks, and the marks that reverse the direction of text."""


def printable(text: str) -> str:
    """Return `text` with its control characters written as Python escapes them."""
    return _CONTROL.sub(lambda found: found[0].encode("unicode_escape").decode(), text)


def logger_named(name: str) -> logging.Logger:
    """Return that logger, which from now on makes its messages printable."""
    logger = logging.getLogger(name)
    logger.addFilter(_escape)
    return logger


def _escape(record: logging.LogRecord) -> bool:
    if _CONTROL.search(message := record.getMessage()):
        record.msg = printable(message)
        record.args = ()
    return True
