//! The context of a request: the caller, the request id, and the trace (`kvdb.gateway.RequestContext`).

use super::fields::read;
use super::refusal::{Checked, Rule};
use crate::limits::{NAME_BYTES_MAX, REQUEST_ID_BYTES_MAX, STATE_CHARS_MAX};
use crate::schema::request_context;

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Context<'a> {
    pub request_id: &'a str,
    pub caller: Caller<'a>,
    pub trace: Trace<'a>,
}

/// The names that a client gives itself.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Caller<'a> {
    pub tenant: &'a str,
    pub principal: &'a str,
}

/// The W3C trace context of a request; empty unless it is sampled.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Trace<'a> {
    pub parent: &'a str,
    pub state: &'a str,
}

impl<'a> Context<'a> {
    /// `None`: it is invalid, or has a trace that Python must shorten.
    pub fn read(message: &'a [u8]) -> Option<Context<'a>> {
        Context::checked(message).ok().filter(|context| context.trace.fits())
    }

    pub fn checked(message: &'a [u8]) -> Checked<Context<'a>> {
        let numbers = [
            request_context::REQUEST_ID,
            request_context::TENANT_ID,
            request_context::PRINCIPAL,
            request_context::TRACEPARENT,
            request_context::TRACESTATE,
        ];
        let [request_id, tenant, principal, parent, state] = read(message, numbers)?;
        let request_id = request_id.text()?;
        let caller = Caller { tenant: tenant.text()?, principal: principal.text()? };
        let trace = Trace { parent: parent.text()?, state: state.text()? };
        check_request_id(request_id.as_bytes())?;
        Rule::TooLong.at_most("tenant_id", caller.tenant.len(), NAME_BYTES_MAX)?;
        Rule::TooLong.at_most("principal", caller.principal.len(), NAME_BYTES_MAX)?;
        Ok(Context { request_id, caller, trace: if trace.is_sampled() { trace } else { Trace::default() } })
    }
}

pub fn check_request_id(request_id: &[u8]) -> Checked {
    Rule::TooLong.at_most("request_id", request_id.len(), REQUEST_ID_BYTES_MAX)
}

impl Caller<'_> {
    pub fn is_anonymous(&self) -> bool {
        self.tenant.is_empty() && self.principal.is_empty()
    }
}

impl Trace<'_> {
    /// Looks only at the last digit of the flags. The process that makes a span ignores a malformed `traceparent`.
    fn is_sampled(&self) -> bool {
        self.parent.as_bytes().get(54).is_some_and(|digit| b"13579bdf".contains(digit))
    }

    /// Whether it can be forwarded as it is.
    pub fn fits(&self) -> bool {
        self.parent.len().max(self.state.len()) <= STATE_CHARS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::super::request::tests::message;
    use super::*;

    const SAMPLED: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    #[test]
    fn context_carries_caller_and_trace() {
        let encoded =
            message(&[(1, b"id"), (2, b"t"), (3, "ö".as_bytes()), (4, SAMPLED.as_bytes()), (100, b"a=b")]);
        let expected = Context {
            request_id: "id",
            caller: Caller { tenant: "t", principal: "ö" },
            trace: Trace { parent: SAMPLED, state: "a=b" },
        };
        assert_eq!(Context::read(&encoded), Some(expected));
        assert!(!expected.caller.is_anonymous() && Caller::default().is_anonymous());
        let untraced = message(&[(4, b"nonsense"), (100, &[b'x'; 600])]);
        assert_eq!(Context::read(&untraced), Some(Context::default()));
    }

    #[test]
    fn router_takes_no_oversized_or_invalid_text() {
        let long = [b'x'; 257];
        let traced = (4, SAMPLED.as_bytes());
        let others: [&[(u64, &[u8])]; 7] = [
            &[(1, &long)],
            &[(2, &long)],
            &[(3, &long)],
            &[(2, b"\xff")],
            &[(5, b"new")],
            &[(2, b"a"), (2, b"b")],
            &[traced, (100, &[b'x'; 513])],
        ];
        for fields in others {
            assert_eq!(Context::read(&message(fields)), None, "{fields:?}");
        }
    }

    #[test]
    fn only_a_sampled_trace_makes_spans() {
        let is_sampled = |parent: &str| Trace { parent, state: "" }.is_sampled();
        assert!(is_sampled(SAMPLED) && is_sampled(&(SAMPLED.replace("00-0", "cc-0") + "-more")));
        for parent in ["", &SAMPLED[..54], &SAMPLED.replace("-01", "-00"), &SAMPLED.replace("-01", "-0g")] {
            assert!(!is_sampled(parent), "{parent}");
        }
    }
}
