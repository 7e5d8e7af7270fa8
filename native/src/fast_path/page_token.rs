//! The token with which a client gets the next page. Clients keep tokens, so the format never changes.
//!
//! A token is a head, a version, a checksum and the next bound. Version 2 has the table's id and its length before the
//! bound. Invariant: a token is valid only for the same range of the same table or index, in the same direction.

use super::refusal::{Checked, Rule};
use super::scan_request::{bound_bytes_max, QueryRange};

#[derive(Debug)]
pub struct Tokens {
    /// Empty for a scan. For a query the id of the index, and the checksum of any heads, each with a colon.
    head: Vec<u8>,
    /// The fields of the request that a token is valid for.
    identity: Vec<u8>,
    /// The table id in the request's token, if there is a token. That of `default` is empty.
    table: Option<Vec<u8>>,
}

impl Tokens {
    /// `bounds`: the prefix, the start and the end.
    pub fn new(bounds: [&[u8]; 3], reverse: bool, query: &QueryRange<'_>) -> Self {
        let mut head = if query.index_id == 0 { String::new() } else { format!("{}:", query.index_id) };
        if !query.heads.is_empty() {
            head += &format!("{:08x}:", u32::from_be_bytes(checksum(&query.heads.join(&b'\n'), b"")));
        }
        let mut identity = Vec::new();
        let direction: &[u8] = if reverse { b"r" } else { b"" };
        for part in bounds.into_iter().chain([direction]) {
            identity.extend_from_slice(&(part.len() as u16).to_be_bytes());
            identity.extend_from_slice(part);
        }
        Tokens { head: head.into_bytes(), identity, table: None }
    }

    /// The bound in the request's token.
    pub fn read<'a>(&mut self, token: &'a [u8]) -> Checked<&'a [u8]> {
        let token = token.strip_prefix(&self.head[..]).filter(|token| !token.is_empty());
        let token = token.ok_or(Rule::TokenOfOtherQuery.of("page_token"))?;
        let ([version, sum @ ..], rest) =
            token.split_first_chunk::<5>().ok_or(Rule::CorruptToken.of("page_token"))?;
        let parts = match (version, rest) {
            (1, _) => Some((&b""[..], rest)),
            (2, [length @ 1..=255, rest @ ..]) => rest.split_at_checked(usize::from(*length)),
            _ => None,
        };
        let (table, bound) = parts.ok_or(Rule::CorruptToken.of("page_token"))?;
        let is_bound = (1..=bound_bytes_max(!self.head.is_empty())).contains(&bound.len());
        Rule::CorruptToken.require("page_token", is_bound && *sum == checksum(&self.identity, rest))?;
        self.table = Some(table.to_vec());
        Ok(bound)
    }

    pub fn continues(&self) -> bool {
        self.table.is_some()
    }

    /// The token for the rows from `bound` on, of the table that has this shard. Empty after the last page. A table may
    /// be dropped between two pages, and another one created with the same name.
    pub fn next(&self, shard_id: &[u8], bound: &[u8]) -> Checked<Vec<u8>> {
        let table = table_of(shard_id);
        Rule::TokenOfOtherTable.require("page_token", self.table.as_ref().is_none_or(|id| id == table))?;
        let (version, rest) = match (table, bound) {
            (_, []) => return Ok(Vec::new()),
            ([], _) => (1, bound.to_vec()),
            _ => (2, [&[table.len() as u8][..], table, bound].concat()),
        };
        Ok([&self.head[..], &[version], &checksum(&self.identity, &rest), &rest].concat())
    }
}

/// The id of a shard's table; empty for `default`.
pub fn table_of(shard_id: &[u8]) -> &[u8] {
    let table = &shard_id[..shard_id.iter().rposition(|byte| *byte == b'-').unwrap_or(0)];
    match table {
        [b't' | b'g', digits @ ..] if !digits.is_empty() && digits.iter().all(u8::is_ascii_digit) => table,
        _ => b"",
    }
}

fn checksum(identity: &[u8], rest: &[u8]) -> [u8; 4] {
    let mut crc = flate2::Crc::new();
    crc.update(identity);
    crc.update(rest);
    crc.sum().to_be_bytes()
}
