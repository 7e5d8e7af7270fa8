"""Words the reasons for which the native checks refuse a request (`native/src/fast_path/refusal.rs`). Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from flotta_cluster.error_info import NO_INFO, ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument, PayloadTooLarge
from flotta_native import Refused
from flotta_proto.flotta.txn_pb2 import Compare

_ACROSS_SHARDS: Final = "in a transaction across shards"
SENTENCES: Final = {
    "Encoding": "the request is malformed",
    "Empty": "{field} must not be empty",
    "TooLong": "{field} is {size} bytes long; the limit is {limit}",
    "ValueTooLarge": "{field} is {size} bytes long; the limit is {limit}",
    "NumberTooLarge": "{field} is {size}; the limit is {limit}",
    "OutOfRange": "{field} is {size}, it must be 1 to {limit}",
    "UnknownValue": "{field} has the unknown value {size}",
    "NeedsRequestId": "{field} is empty, but options.require_idempotency needs one",
    "ExclusiveConditions": "{field} and options.if_version_equals are mutually exclusive",
    "ExclusiveExpiries": "{field} excludes the other fields that say when the row expires",
    "NotForDelete": "{field} does not apply to a delete",
    "UnusedRevision": "{field} has an effect only with options.read_mode READ_YOUR_WRITES; set both",
    "RevisionInScan": "{field} belongs to one shard, and a scan reads them all; leave it 0",
    "EmptyTxn": "{field} has neither compares nor steps",
    "TooManySteps": "{field} has {size} compares and steps; the limit is {limit}",
    "TooManyRanges": "{field} has {size} ranges; the limit is {limit}",
    "OnlyForFunctions": "{field} is only for functions",
    "EmptyStep": "{field} is empty, or of a kind that this release does not support",
    "UnorderedTarget": "{field} must be EQUAL or NOT_EQUAL for {size}, which has no order",
    "OtherTarget": "{field} is set, but target is {size}; set target to VALUE or VERSION, and only that field",
    "DigestSize": "{field} has {size} bytes; a digest of rows has {limit}",
    "ReversedRange": "{field} comes after its range_end; the smaller key must come first",
    "ReversedBounds": "{field} is greater than its max",
    "UnlessKey": "{field} must be the key of a put_unless in the same list and shard",
    "SumTooLarge": "{field} may need {size} bytes, and the limit is {limit}",
    "Zero": "{field} must be at least 1",
    "BranchInPart": "txn.failure and txn.answer must be empty " + _ACROSS_SHARDS,
    "RangeInPart": "{field}.target must be ROWS for a range " + _ACROSS_SHARDS,
    "StepInPart": "{field} must be a put, a bounded_add or a delete of one key, without `previous`, " + _ACROSS_SHARDS,
    "MergedShards": "{field} must name fewer than {limit} other shards, each with an epoch",
    "MergedScan": "a scan of several shards needs scan.bytes_max, and takes no session_revision",
    "MalformedAttempt": "{field} needs an id of {limit} bytes, and a fence of at most 63 bits",
    "QueriesOfKind": "a PREPARE_QUERIED or DECIDE_QUERIED must have queries, and no other kind may",
    "WriteWithoutId": "a transaction that writes needs a request id",
    "UntimedId": "{field} must have the form flotta:<milliseconds>:<anything>",
    "TooManyQueries": "the transaction has {size} queries; the limit is {limit}",
    "TooManyQueriedRows": "{field} have {size} rows; the limit is {limit}",
    "TooLongInQuery": "{field} in queries is {size} bytes long; the limit is {limit}",
    "ReversedQuery": "a start in {field} comes after its end",
    "LongBounds": "the starts and ends in {field} have {size} bytes; the limit is {limit}",
    "QueryVersions": "{field} must have one version for each key",
    "QueryDigest": "a digest in {field} must have {limit} bytes",
    "NeedsKeysOnly": "{field} needs scan.keys_only",
    "TooManyHeads": "{field} needs scan.index_id, and the limit is {limit} heads",
    "InvalidHeads": "{field} must ascend, each with the same number of key parts in at most {limit} bytes",
    "AboveLimit": "{field} is {size}; the limit is {limit}, and more pages follow",
    "BoundsInQuery": "scan must have no prefix, start or end: use those of the query",
    "StartAfterEnd": "start comes after end; the smaller key must come first, even in a reverse scan",
    "KeysOfCount": "keys_only and count_only are mutually exclusive",
    "NeedsCountOnly": "count_limit and skip need count_only",
    "SkipWithCountLimit": "count_limit and skip are mutually exclusive",
    "CorruptToken": (
        "page_token is corrupt or from another scan: send it with the prefix, start, end and reverse of the request "
        "that returned it, or start over without it"
    ),
    "TokenOfOtherQuery": "page_token is corrupt or from another index or query: start over without it",
    "TokenOfOtherTable": (
        "page_token belongs to another table, or to an earlier one with this name: start over without it"
    ),
    "TokenOutsideRange": "page_token leads outside the range of this scan: start over without it",
}
"""By rule."""
_REASONS: Final = {
    "TooLong": ErrorReason.TOO_LONG,
    "ValueTooLarge": ErrorReason.VALUE_TOO_LARGE,
    "NumberTooLarge": ErrorReason.NUMBER_TOO_LARGE,
    "TooManySteps": ErrorReason.TOO_MANY_ITEMS,
    "TooManyRanges": ErrorReason.TOO_MANY_ITEMS,
}
_ENUM_BITS: Final = 64  # a negative value of an enum is encoded as a large number


class BrokenRule(NamedTuple):
    """The arguments of `Refused`."""

    rule: str
    field: str
    size: int
    limit: int

    @classmethod
    def of(cls, refused: Refused) -> BrokenRule:
        return cls(*refused.args)

    def error(self, sentences: Mapping[str, str] = SENTENCES) -> InvalidArgument | PayloadTooLarge:
        message = sentences[self.rule].format(field=self.field, size=self._shown_size(), limit=self.limit)
        info = self._info()
        kind = PayloadTooLarge if info.reason is ErrorReason.VALUE_TOO_LARGE else InvalidArgument
        return kind(message, info)

    def _shown_size(self) -> int | str:
        if self.rule in ("UnorderedTarget", "OtherTarget"):
            return Compare.Target.DESCRIPTOR.values_by_number[self.size].name
        if self.rule == "UnknownValue" and self.size.bit_length() == _ENUM_BITS:
            return self.size - (1 << _ENUM_BITS)
        return self.size

    def _info(self) -> ErrorInfo:
        if self.rule == "SumTooLarge":  # a smaller number would not help
            return ErrorInfo(ErrorReason.VALUE_TOO_LARGE, self.field)
        if self.rule == "TooLongInQuery":
            return ErrorInfo(ErrorReason.TOO_LONG, "queries", self.size, self.limit)
        reason = _REASONS.get(self.rule)
        return NO_INFO if reason is None else ErrorInfo(reason, self.field, self.size, self.limit)
