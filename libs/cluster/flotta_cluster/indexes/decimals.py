"""The key part of a decimal number, which sorts in exact numeric order. Pure.

A number is 0.DIGITS times ten to an exponent, without trailing zeros, so that equal numbers have equal parts. The text
is a sign letter, the biased exponent, and the digits. A negative number has them complemented, and a final letter that
sorts after every digit. `native/src/kv/index/numbers.rs` writes the same.
"""

from __future__ import annotations

from decimal import Decimal
from typing import Final

from flotta_cluster.errors import InvalidArgument

EXPONENT_MAX: Final = 4_999
_EXPONENT_BIAS: Final = 5_000
_EXPONENT_DIGITS: Final = 4
_NEGATIVE: Final = "m"
_ZERO: Final = "o"
_POSITIVE: Final = "p"
_NEGATIVE_END: Final = "z"
NINES_COMPLEMENT: Final = str.maketrans("0123456789", "9876543210")


def encode_decimal(name: str, number: Decimal) -> str:
    """Raises InvalidArgument, which calls the number `name`."""
    if not number.is_finite():
        raise InvalidArgument(f"{name} must be a finite number")
    if not number:
        return _ZERO
    exponent = number.adjusted() + 1
    if abs(exponent) > EXPONENT_MAX:
        raise InvalidArgument(f"{name} must have an exponent from -{EXPONENT_MAX + 1} to {EXPONENT_MAX - 1}")
    digits = "".join(map(str, number.as_tuple().digits)).rstrip("0")
    text = f"{exponent + _EXPONENT_BIAS:0{_EXPONENT_DIGITS}}{digits}"
    if number.is_signed():
        return _NEGATIVE + text.translate(NINES_COMPLEMENT) + _NEGATIVE_END
    return _POSITIVE + text


def decode_decimal(text: str) -> Decimal:
    """Raises ValueError for some texts that `encode_decimal` cannot have made."""
    if text == _ZERO:
        return Decimal(0)
    is_negative = text.startswith(_NEGATIVE)
    body = text[1:-1].translate(NINES_COMPLEMENT) if is_negative else text[1:]
    digits = tuple(map(int, body[_EXPONENT_DIGITS:]))
    exponent = int(body[:_EXPONENT_DIGITS]) - _EXPONENT_BIAS
    return Decimal((is_negative, digits, exponent - len(digits)))
