//! The compares and steps of a transaction, as `txn.proto` describes them. Each step sees the changes of those before it.
//!
//! Invariant: the limits of `core/txn_limits.py` count only the transaction's own reads and writes.

use super::draft::{Change, Draft, Row};
use super::txn::{Item, Txn, DONE, REFUSED};
use super::{Outcome, Result, Run, Stop};
use crate::kv::index_compares::digest_of_rows;
use crate::kv::scan::put_key_value;
use crate::kv::stored::{expiry_key, DATA};
use crate::limits::{
    GET_BYTES, NUMBER_BYTES_MAX, NUMBER_MAX, PASSED_MAX, RANGE_ROWS_MAX, READ_BYTES_MAX, REWRITTEN_BYTES_MAX,
};
use crate::proto::{
    append, bytes_in, from_zigzag, number_in, put_bytes, put_head, put_number, to_zigzag, Fields,
};
use crate::schema::{
    add_step, bounded_add, commit_response, compare, delete_step, get_step, put_plain, put_step, put_unless,
    put_until, relation, restore_step, step, step_result, target, touch_step, touch_until,
};
use std::cmp::Ordering;

// `StepFailure`
const NO_NUMBER: u8 = 1;
const TOO_GREAT: u8 = 2;
pub const TOO_MUCH_READ: u8 = 3;
const ANSWER_TOO_LARGE: u8 = 4;
const OUT_OF_BOUNDS: u8 = 9;
pub const REFUSED_ELSEWHERE: u8 = 10;
const EXPIRY_PASSED: u8 = 20;

enum StepError {
    /// A `StepFailure` and its key.
    Refused(Vec<u8>),
    Stop(Stop),
}

impl From<Stop> for StepError {
    fn from(stop: Stop) -> Self {
        StepError::Stop(stop)
    }
}

type StepResult<T> = Result<T, StepError>;

fn spend(budget: &mut usize, amount: usize, failure: u8) -> StepResult<()> {
    *budget = budget.checked_sub(amount).ok_or_else(|| StepError::Refused(vec![failure]))?;
    Ok(())
}

/// A refused transaction has no changes.
pub struct Done {
    pub outcome: Outcome,
    /// It is not refused, and its compares held.
    pub succeeded: bool,
    pub changes: Vec<Change>,
    /// The keys in the expiry index of rows that it has written and replaced again. A clear may have left the same keys.
    pub passing_expiries: Vec<Vec<u8>>,
}

pub struct Steps<'r, 'h, 'a> {
    run: &'r mut Run<'h>,
    draft: Draft<'a>,
    skips_foreign_rows: bool,
    passing_expiries: Vec<Vec<u8>>,
    /// The `StepResult` of the current step.
    result: Vec<u8>,
    // What is left of each limit.
    range_rows: usize,
    passed_rows: usize,
    read_bytes: usize,
    rewritten_bytes: usize,
    answer_bytes: usize,
}

impl<'r, 'h, 'a> Steps<'r, 'h, 'a> {
    /// Do a transaction without storing anything. `skips_foreign_rows`: as in `Host::scan`.
    pub fn run(
        run: &'r mut Run<'h>,
        txn: &Txn<'a>,
        answer_bytes: usize,
        skips_foreign_rows: bool,
    ) -> Result<Done> {
        let mut steps = Steps {
            run,
            draft: Draft::with_capacity(txn.success.len().max(txn.compares.len())),
            skips_foreign_rows,
            passing_expiries: Vec::new(),
            result: Vec::new(),
            range_rows: RANGE_ROWS_MAX,
            passed_rows: PASSED_MAX,
            read_bytes: READ_BYTES_MAX,
            rewritten_bytes: REWRITTEN_BYTES_MAX,
            answer_bytes,
        };
        match steps.respond(txn) {
            Ok((succeeded, response)) => Ok(Done {
                outcome: steps.run.outcome(DONE, response),
                succeeded,
                changes: steps.draft.into_changes(),
                passing_expiries: steps.passing_expiries,
            }),
            Err(StepError::Refused(why)) => {
                let outcome = steps.run.outcome(REFUSED, why);
                Ok(Done { outcome, succeeded: false, changes: Vec::new(), passing_expiries: Vec::new() })
            }
            Err(StepError::Stop(stop)) => Err(stop),
        }
    }

    /// Returns whether the compares held, and the shard's part of the `CommitResponse`.
    fn respond(&mut self, txn: &Txn<'a>) -> StepResult<(bool, Vec<u8>)> {
        let mut succeeded = true;
        for compare in &txn.compares {
            succeeded = succeeded && self.holds(compare)?;
        }
        let mut response = Vec::new();
        put_number(&mut response, commit_response::SUCCEEDED, succeeded.into());
        for step in if succeeded { &txn.success } else { &txn.failure } {
            self.result.clear();
            self.step(step)?;
            put_head(&mut response, commit_response::RESULTS, self.result.len());
            append(&mut response, &self.result);
        }
        if !self.draft.changed.is_empty() {
            put_number(&mut response, commit_response::VERSION, self.run.revision());
        }
        if succeeded {
            put_bytes(&mut response, commit_response::ANSWER, txn.answer);
        }
        Ok((succeeded, response))
    }

    fn holds(&mut self, item: &Item<'a>) -> StepResult<bool> {
        let is_true: fn(Ordering) -> bool = match number_in(item.message, compare::RELATION) {
            relation::EQUAL => Ordering::is_eq,
            relation::NOT_EQUAL => Ordering::is_ne,
            relation::GREATER => Ordering::is_gt,
            relation::LESS => Ordering::is_lt,
            _ => return Err(Stop::Malformed("the relation of a compare").into()),
        };
        let target = number_in(item.message, compare::TARGET);
        let value = bytes_in(item.message, compare::VALUE);
        let version = number_in(item.message, compare::VERSION);
        let mut versions = Vec::new();
        let mut exists = false;
        let mut all_hold = true;
        self.visit(item, false, |_, key, row| {
            exists = true;
            match target {
                target::EXISTS => return Ok(false),
                target::ROWS => versions.push((key.to_vec(), row.head.version)),
                target::VERSION => all_hold = is_true(row.head.version.cmp(&version)),
                _ => all_hold = is_true(row.value().cmp(value)),
            }
            Ok(all_hold)
        })?;
        Ok(match target {
            target::EXISTS => is_true(exists.cmp(&true)),
            target::ROWS => {
                let digest =
                    digest_of_rows(versions.iter().map(|(key, version)| (&key[..], *version)).collect());
                is_true(digest[..].cmp(value))
            }
            target::VERSION if !exists && item.range_end.is_none() => is_true(0.cmp(&version)),
            _ => exists && all_hold,
        })
    }

    fn step(&mut self, item: &Item<'a>) -> StepResult<()> {
        match item.kind {
            step::GET => self.get(item),
            step::PUT | step::REWRITE | step::PUT_UNTIL => self.put(item),
            step::PUT_UNLESS => self.put_unless(item),
            step::RESTORE => self.restore(item),
            step::DELETE => self.delete(item),
            step::ADD | step::BOUNDED_ADD => self.add(item),
            step::TOUCH | step::TOUCH_UNTIL => self.touch(item),
            _ => Err(Stop::Malformed("the kind of a step").into()),
        }
    }

    fn get(&mut self, item: &Item<'a>) -> StepResult<()> {
        let option = |field| number_in(item.message, field);
        let limit = option(get_step::LIMIT);
        let bytes_max =
            Some(option(get_step::BYTES_MAX) as usize).filter(|bytes| *bytes != 0).unwrap_or(GET_BYTES);
        let has_rows = option(get_step::COUNT_ONLY) == 0;
        let has_values = option(get_step::KEYS_ONLY) == 0;
        let mut count = 0;
        let mut bytes = 0;
        let mut has_more = false;
        self.visit(item, option(get_step::REVERSE) != 0, |steps, key, row| {
            let value = if has_values { row.value() } else { b"" };
            bytes += key.len() + value.len();
            has_more = count != 0 && (count == limit || (has_rows && bytes > bytes_max));
            if has_more {
                return Ok(false);
            }
            count += 1;
            if has_rows {
                steps.reply_with(key, &row, value)?;
            }
            Ok(true)
        })?;
        put_number(&mut self.result, step_result::COUNT, count);
        put_number(&mut self.result, step_result::MORE, has_more.into());
        Ok(())
    }

    /// A rewrite keeps the expiry time of a live row.
    fn put(&mut self, item: &Item<'a>) -> StepResult<()> {
        let (place, live) = self.read(item.key)?;
        if let Some(row) = live.as_ref().filter(|_| number_in(item.message, put_plain::PREVIOUS) != 0) {
            self.reply_with(item.key, row, row.value())?;
        }
        let live = live.map(|row| row.head);
        let expire_ms = match live {
            Some(head) if item.kind == step::REWRITE => head.expire_ms,
            _ => self.expiry_of(item)?,
        };
        let head = self.run.head_after(live, expire_ms);
        self.set(place, Some(Row::new(head, bytes_in(item.message, put_step::VALUE))));
        Ok(())
    }

    fn put_unless(&mut self, item: &Item<'a>) -> StepResult<()> {
        let (_, obstacle) = self.read(bytes_in(item.message, put_unless::UNLESS_KEY))?;
        if obstacle.is_none() {
            let (place, live) = self.read(item.key)?;
            let expire_ms = self.expiry_of(item)?;
            let head = self.run.head_after(live.map(|row| row.head), expire_ms);
            self.set(place, Some(Row::new(head, bytes_in(item.message, put_step::VALUE))));
            put_number(&mut self.result, step_result::COUNT, 1);
        }
        Ok(())
    }

    fn restore(&mut self, item: &Item<'a>) -> StepResult<()> {
        let (place, live) = self.read(item.key)?;
        let expire_ms = self.expiry_of(item)?;
        let mut head = self.run.head_after(live.map(|row| row.head), expire_ms);
        let create_ms = number_in(item.message, restore_step::CREATE_TIME_MS);
        if create_ms != 0 {
            head.create_ms = create_ms.min(self.run.now_ms);
        }
        self.set(place, Some(Row::new(head, bytes_in(item.message, restore_step::VALUE))));
        Ok(())
    }

    fn delete(&mut self, item: &Item<'a>) -> StepResult<()> {
        // The limits of reads apply to the whole range before that of the answer does.
        let mut deleted = Vec::new();
        self.visit(item, false, |_, key, row| {
            deleted.push((key.to_vec(), row));
            Ok(true)
        })?;
        let count = deleted.len() as u64;
        for (key, row) in deleted {
            if number_in(item.message, delete_step::PREVIOUS) != 0 {
                self.reply_with(&key, &row, row.value())?;
            }
            let place = self.draft.place_of_scanned(&key, row)?;
            self.set(place, None);
        }
        put_number(&mut self.result, step_result::COUNT, count);
        Ok(())
    }

    /// A plain add is a bounded one without bounds and TTL.
    fn add(&mut self, item: &Item<'a>) -> StepResult<()> {
        let refusal = |failure| StepError::Refused([&[failure], item.key].concat());
        let (place, live) = self.read(item.key)?;
        let stored =
            live.as_ref().map_or(Some(0), |row| decimal(row.value())).ok_or_else(|| refusal(NO_NUMBER))?;
        let addend = from_zigzag(number_in(item.message, add_step::NUMBER));
        let sum = i64::try_from(stored + i128::from(addend)).ok();
        let sum =
            sum.filter(|sum| (-NUMBER_MAX..=NUMBER_MAX).contains(sum)).ok_or_else(|| refusal(TOO_GREAT))?;
        let min = bound_in(item.message, bounded_add::MIN).filter(|min| sum < *min);
        let max = bound_in(item.message, bounded_add::MAX).filter(|max| sum > *max);
        if let Some(bound) = min.or(max) {
            let numbers = format!("{stored} {sum} {bound} ");
            return Err(StepError::Refused([&[OUT_OF_BOUNDS], numbers.as_bytes(), item.key].concat()));
        }
        let live = live.map(|row| row.head);
        let expire_ms = match live {
            Some(head) => head.expire_ms,
            None => self.expiry_of(item)?,
        };
        let head = self.run.head_after(live, expire_ms);
        self.set(place, Some(Row::new(head, sum.to_string().as_bytes())));
        put_number(&mut self.result, step_result::NUMBER, to_zigzag(sum));
        Ok(())
    }

    fn touch(&mut self, item: &Item<'a>) -> StepResult<()> {
        let (place, Some(row)) = self.read(item.key)? else { return Ok(()) };
        let expire_ms = self.expiry_of(item)?;
        spend(&mut self.rewritten_bytes, row.value().len(), TOO_MUCH_READ)?;
        let head = self.run.head_after(Some(row.head), expire_ms);
        self.set(place, Some(Row::new(head, row.value())));
        put_number(&mut self.result, step_result::COUNT, 1);
        Ok(())
    }

    /// The expiry time that a step asks for; 0: none.
    fn expiry_of(&self, item: &Item<'a>) -> StepResult<u64> {
        let number = |field| number_in(item.message, field);
        let (ttl_ms, expire_at_ms) = match item.kind {
            step::PUT_UNTIL => (0, number(put_until::EXPIRE_AT_MS)),
            step::TOUCH => (number(touch_step::TTL_MS), 0),
            step::TOUCH_UNTIL => (0, number(touch_until::EXPIRE_AT_MS)),
            step::ADD | step::BOUNDED_ADD => (number(bounded_add::TTL_MS), number(bounded_add::EXPIRE_AT_MS)),
            _ => (number(put_step::TTL_MS), 0),
        };
        let expire_ms = self.run.expiry_of(ttl_ms, expire_at_ms)?;
        expire_ms.ok_or_else(|| StepError::Refused([&[EXPIRY_PASSED], item.key].concat()))
    }

    /// The place of a key, and its live row. Only the first row that is found under a key counts as read.
    fn read(&mut self, key: &'a [u8]) -> StepResult<(usize, Option<Row>)> {
        let place = self.draft.place(&mut self.run.rows, key)?;
        let drafted = &mut self.draft.rows[place];
        if let (Some(row), false) = (&drafted.change.row, drafted.is_counted) {
            drafted.is_counted = true;
            spend(&mut self.read_bytes, row.stored.len(), TOO_MUCH_READ)?;
        }
        Ok((place, self.draft.live(place, self.run.now_ms).cloned()))
    }

    fn set(&mut self, place: usize, row: Option<Row>) {
        if let Some(passing) = self.draft.set(place, row).filter(|row| row.head.expire_ms != 0) {
            self.passing_expiries
                .push(expiry_key(passing.head.expire_ms, self.draft.rows[place].change.key()));
        }
    }

    fn reply_with(&mut self, key: &[u8], row: &Row, value: &[u8]) -> StepResult<()> {
        spend(&mut self.answer_bytes, key.len() + value.len(), ANSWER_TOO_LARGE)?;
        put_key_value(&mut self.result, step_result::ROWS, key, value, &row.head, None);
        Ok(())
    }

    /// Call `visitor` with each live row of the item's key or range, for as long as it returns true.
    fn visit(
        &mut self,
        item: &Item<'a>,
        reverse: bool,
        mut visitor: impl FnMut(&mut Self, &[u8], Row) -> StepResult<bool>,
    ) -> StepResult<()> {
        let Some((start, end)) = item.range() else {
            if let (_, Some(row)) = self.read(item.key)? {
                visitor(self, item.key, row)?;
            }
            return Ok(());
        };
        spend(&mut self.passed_rows, self.draft.changed.len(), TOO_MUCH_READ)?;
        let changes = self.draft.changed.iter().map(|place| &self.draft.rows[*place].change);
        let own = changes.filter(|change| start <= change.key() && (end.is_empty() || change.key() < end));
        let own = own.map(|change| (&change.stored_key[..], change.row.as_ref().map(|row| &row.stored[..])));
        self.run.need_stored_rows()?;
        let host = self.run.host;
        for scanned in host.scan((start, end), reverse, self.skips_foreign_rows, own.collect())? {
            let (stored_key, stored) = scanned?;
            spend(&mut self.range_rows, 1, TOO_MUCH_READ)?;
            spend(&mut self.read_bytes, stored.len(), TOO_MUCH_READ)?;
            let row = Row::of(stored)?;
            if !row.head.is_expired(self.run.now_ms) && !visitor(self, &stored_key[DATA.len()..], row)? {
                break;
            }
        }
        Ok(())
    }
}

/// `None`: the text is not a whole number of at most 19 digits.
fn decimal(text: &[u8]) -> Option<i128> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    if digits.len() >= NUMBER_BYTES_MAX || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn bound_in(step: &[u8], field: u64) -> Option<i64> {
    let (_, bound) = Fields(step).flatten().find(|(number, _)| *number == field)?;
    bound.number().map(from_zigzag)
}
