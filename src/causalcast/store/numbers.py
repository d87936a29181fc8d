"""Numbers as Redis reads and prints them."""

from __future__ import annotations

import contextlib
import decimal
import functools
import math
import re
from collections.abc import Iterable
from typing import Final, TypeAlias

from causalcast.store.errors import ReplyError
from causalcast.store.primitives import NO_INTEGER, short_integer

Integer: TypeAlias = int
"""For a parameter of a handler's helper to which a `.pxd` gives a type of C. Cython would insist on `int` itself."""
INT_MIN: Final = -(2**63)
INT_MAX: Final = 2**63 - 1
NOT_INTEGER: Final = "ERR value is not an integer or out of range"
NOT_FLOAT: Final = "ERR value is not a valid float"

_INTEGER: Final = re.compile(rb"0|-?[1-9][0-9]*+").fullmatch
_DECIMAL: Final = re.compile(rb"[+-]?(\d++\.?\d*+|\.\d++)(?:[eE][+-]?\d{1,4})?").fullmatch
_HEXADECIMAL: Final = re.compile(
    rb"[+-]?0x([\da-f]++\.?[\da-f]*+|\.[\da-f]++)(?:p[+-]?\d{1,4})?", re.IGNORECASE
).fullmatch
_INFINITY: Final = re.compile(rb"[+-]?inf(inity)?", re.IGNORECASE).fullmatch
_EXACT: Final = decimal.Context(prec=decimal.MAX_PREC, Emax=decimal.MAX_EMAX)
_MAX_FLOAT_CHARACTERS: Final = 5 * 1024
_MAX_PLAIN_DIGITS: Final = 300
_MANTISSA_BITS: Final = 64
_MAX_EXPONENT: Final = 16384
_NOT_FINITE: Final = "ERR increment would produce NaN or Infinity"
_PLACES: Final = 17
_MAX_PRINTED_INTEGER: Final = 2.0**62
_MAX_PADDING_ZEROS: Final = 7
_MAX_PLAIN_DECIMALS: Final = 6
_MAX_PLAIN_EXPONENT: Final = 3


def integer(text: bytes, error: str = NOT_INTEGER, least: int = INT_MIN, most: int = INT_MAX) -> int:
    """Return the value of a 64-bit integer in canonical form, within these bounds. Raises `ReplyError(error)`."""
    number = short_integer(text)
    if number == NO_INTEGER:
        if len(text) > 20 or not _INTEGER(text) or not INT_MIN <= int(text) <= INT_MAX:
            raise ReplyError(error)
        number = int(text)
    if not least <= number <= most:
        raise ReplyError(error)
    return number


def natural(text: bytes) -> int:
    """Return the value of an integer that is not negative. Raises `ReplyError`."""
    return integer(text, "ERR value is out of range, must be positive", 0)


def double(text: bytes, error: str = NOT_FLOAT) -> float:
    """Return the value of a float that neither overflows nor underflows, or an infinity. Raises `ReplyError(error)`."""
    if 0 < len(text) < _MAX_PLAIN_DIGITS and text.isdigit():
        return float(text)
    if match := _DECIMAL(text):
        number = float(text)
        if math.isfinite(number) and (number or not match[1].strip(b"0.")):
            return number
    elif _INFINITY(text):
        return float(text)
    elif match := _HEXADECIMAL(text):
        with contextlib.suppress(OverflowError):
            number = float.fromhex(text.decode())
            if number or not match[1].strip(b"0."):
                return number
    raise ReplyError(error)


def double_text(number: float) -> bytes:
    """Return a float as Redis prints it since 7.2: in the fewest digits that `double` reads as the same float.

    The forms are `3`, `0.3`, `1.5e-9`, `1e+20`, `-0`, `inf` and `nan`. For about one float in a thousand, Redis's
    algorithm (Grisu2) gives other last digits, which stand for the same float.
    """
    if number and number.is_integer() and abs(number) <= _MAX_PRINTED_INTEGER:
        return b"%d" % number
    text = repr(number).encode()
    if not number:
        return text.removesuffix(b".0")
    if not math.isfinite(number):
        return text
    if b"e" not in text and len(text) - text.index(b".") - 1 <= _MAX_PLAIN_DECIMALS:
        return text
    return _in_redis_notation(text)


def _in_redis_notation(text: bytes) -> bytes:
    """Return Python's text of a float with many decimals or an exponent in the notation that Redis chooses."""
    sign = b"-" if text.startswith(b"-") else b""
    mantissa, _, power = text.removeprefix(b"-").partition(b"e")
    whole, _, fraction = mantissa.partition(b".")
    digits = (whole + fraction).lstrip(b"0")
    last_exponent = int(power or b"0") - len(fraction)
    first_exponent = last_exponent + len(digits) - 1
    if 0 <= last_exponent <= _MAX_PADDING_ZEROS:
        return sign + digits + b"0" * last_exponent
    if -_MAX_PLAIN_DECIMALS <= last_exponent < 0 and power:
        return sign + b"0." + digits.rjust(-last_exponent, b"0")
    if abs(first_exponent) <= _MAX_PLAIN_EXPONENT:
        return text
    point = b"." if len(digits) > 1 else b""
    return b"%b%b%b%be%+d" % (sign, digits[:1], point, digits[1:], first_exponent)


def integer_sum(text: bytes, amount: int) -> bytes:
    """Return the exact sum, also beyond 64 bits, which concurrent increments can reach. Other text stays as it is."""
    if not _INTEGER(text):
        return text
    if len(text) < 100:
        return b"%d" % (int(text) + amount)
    return format(_EXACT.add(decimal.Decimal(text.decode()), amount), "f").encode()


def decimal_sum(text: bytes, amounts: Iterable[bytes]) -> bytes:
    """Return the exact sum, which no order of the amounts changes. Text that is no number stays as it is."""
    if not _DECIMAL(text):
        return text
    total = functools.reduce(_EXACT.add, map(decimal.Decimal, map(bytes.decode, (text, *amounts))))
    return format(_EXACT.normalize(total), "f").encode()


def difference(new: bytes, old: bytes | None) -> bytes:
    """Return the amount by which `decimal_sum` turns `old` into `new`. So only the author of an increment rounds it."""
    return str(_EXACT.subtract(decimal.Decimal(new.decode()), decimal.Decimal((old or b"0").decode()))).encode()


def extended(text: bytes, error: str = NOT_FLOAT) -> tuple[int, int] | None:
    """Return mantissa and exponent of an x87 `long double`, as Redis reads INCRBYFLOAT; `None` for an infinity."""
    if len(text) < _MAX_FLOAT_CHARACTERS and _DECIMAL(text):
        numerator, denominator = decimal.Decimal(text.decode()).as_integer_ratio()
        shift = denominator.bit_length() + _MANTISSA_BITS + 1
        quotient, rest = divmod(numerator << shift, denominator)
        # A sticky lowest bit keeps an inexact quotient from looking like a tie.
        return _rounded(quotient | bool(rest), -shift, error)
    if _INFINITY(text):
        return None
    raise ReplyError(error)


def float_sum(text: bytes, amount: bytes, error: str = NOT_FLOAT) -> bytes:
    """Return the result of INCRBYFLOAT, computed in integers so that it is the same on every processor."""
    left = extended(text, error)
    right = extended(amount)
    if left is None or right is None:
        raise ReplyError(_NOT_FINITE)
    least = min(left[1], right[1])
    mantissa, exponent = _rounded((left[0] << left[1] - least) + (right[0] << right[1] - least), least, _NOT_FINITE)
    digits = decimal.Decimal(_shifted(mantissa * 10**_PLACES, -exponent)).scaleb(-_PLACES, _EXACT)
    return format(digits, "f").rstrip("0").rstrip(".").encode()


def _rounded(mantissa: int, exponent: int, overflow: str) -> tuple[int, int]:
    excess = mantissa.bit_length() - _MANTISSA_BITS
    mantissa = _shifted(mantissa, excess)
    if mantissa.bit_length() + exponent + excess > _MAX_EXPONENT:
        raise ReplyError(overflow)
    return mantissa, exponent + excess


def _shifted(number: int, bits: int) -> int:
    """`number / 2**bits`, rounded half to even."""
    if bits <= 0:
        return number << -bits
    return (number + (1 << bits - 1) - 1 + (number >> bits & 1)) >> bits


def span(start: int, stop: int, length: int) -> tuple[int, int]:
    """Return inclusive indexes, of which negative ones count from the end, as the bounds of a slice."""
    start = max(start + length, 0) if start < 0 else start
    stop = stop + length + 1 if stop < 0 else min(stop + 1, length)
    return (start, stop) if start < stop else (0, 0)
