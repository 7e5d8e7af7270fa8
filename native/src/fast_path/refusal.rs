//! Why a request is invalid. `flotta_runtime/checks/refusals.py` has the sentence for each rule.

/// The rule that a field breaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// The message is malformed, or a protobuf library has to encode it again (`fields`).
    Encoding,
    Empty,
    TooLong,
    ValueTooLarge,
    NumberTooLarge,
    OutOfRange,
    UnknownValue,
    NeedsRequestId,
    ExclusiveConditions,
    ExclusiveExpiries,
    NotForDelete,
    UnusedRevision,
    RevisionInScan,
    EmptyTxn,
    TooManySteps,
    TooManyRanges,
    OnlyForFunctions,
    EmptyStep,
    UnorderedTarget,
    OtherTarget,
    DigestSize,
    ReversedRange,
    ReversedBounds,
    UnlessKey,
    SumTooLarge,
    Zero,
    BranchInPart,
    RangeInPart,
    StepInPart,
    MergedShards,
    MergedScan,
    MalformedAttempt,
    QueriesOfKind,
    WriteWithoutId,
    UntimedId,
    TooManyQueries,
    TooManyQueriedRows,
    TooLongInQuery,
    ReversedQuery,
    LongBounds,
    QueryVersions,
    QueryDigest,
    NeedsKeysOnly,
    TooManyHeads,
    InvalidHeads,
    AboveLimit,
    BoundsInQuery,
    StartAfterEnd,
    KeysOfCount,
    NeedsCountOnly,
    SkipWithCountLimit,
    CorruptToken,
    TokenOfOtherQuery,
    TokenOfOtherTable,
    TokenOutsideRange,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Refusal {
    pub rule: Rule,
    /// The repeated field that has `field`, and the position there.
    pub item: Option<(&'static str, usize)>,
    pub field: &'static str,
    pub size: u64,
    pub limit: u64,
}

pub type Checked<T = ()> = Result<T, Refusal>;

pub const ENCODING: Refusal = Rule::Encoding.of("");

impl Rule {
    pub const fn of(self, field: &'static str) -> Refusal {
        Refusal { rule: self, item: None, field, size: 0, limit: 0 }
    }

    pub fn require(self, field: &'static str, holds: bool) -> Checked {
        self.require_with(field, holds, 0, 0)
    }

    pub fn at_most<N: PartialOrd + TryInto<u64>>(self, field: &'static str, size: N, limit: N) -> Checked {
        self.require_with(field, size <= limit, size, limit)
    }

    pub fn require_with<N: TryInto<u64>>(
        self,
        field: &'static str,
        holds: bool,
        size: N,
        limit: N,
    ) -> Checked {
        if holds {
            return Ok(());
        }
        let [size, limit] = [size, limit].map(|number| number.try_into().unwrap_or(u64::MAX));
        Err(Refusal { size, limit, ..self.of(field) })
    }
}
