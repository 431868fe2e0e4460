//! The header `traceparent` of W3C Trace Context, and the decision to sample a call.

/// Length of the header in version 00.
const HEADER_BYTES: usize = 55;
const FLAG_SAMPLED: u128 = 1;

/// The trace that a sampled call belongs to, and its parent span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    /// Never zero.
    pub trace_id: u128,
    /// The client's span, if it has sent one.
    pub parent_id: Option<u64>,
}

impl TraceContext {
    /// Decides whether to trace a call. As in etcd, the flag in a valid `traceparent` decides.
    /// Other calls are sampled at random, `per_million` in a million.
    pub fn sample(traceparent: Option<&[u8]>, per_million: u32) -> Option<TraceContext> {
        match traceparent.and_then(parse) {
            Some((context, is_sampled)) => is_sampled.then_some(context),
            None => (rand::random_range(0..1_000_000) < per_million).then(|| TraceContext {
                trace_id: rand::random_range(1..=u128::MAX),
                parent_id: None,
            }),
        }
    }
}

/// Parses `version-traceid-parentid-flags`. Also returns whether the client has sampled the trace.
fn parse(header: &[u8]) -> Option<(TraceContext, bool)> {
    let (known, rest) = header.split_at_checked(HEADER_BYTES)?;
    let mut fields = known.split(|byte| *byte == b'-');
    let mut field = |digits| parse_hex(fields.next().filter(|field| field.len() == digits)?);
    let (version, trace_id, parent_id, flags) = (field(2)?, field(32)?, field(16)?, field(2)?);
    // Later versions may append fields.
    let is_complete = rest.is_empty() || version > 0 && rest.starts_with(b"-");
    let is_valid = is_complete && version != 0xff && trace_id != 0 && parent_id != 0;
    let context = TraceContext {
        trace_id,
        parent_id: u64::try_from(parent_id).ok(),
    };
    is_valid.then_some((context, flags & FLAG_SAMPLED != 0))
}

/// Parses at most 32 digits in lower case.
fn parse_hex(digits: &[u8]) -> Option<u128> {
    digits.iter().try_fold(0, |value, digit| {
        let digit = char::from(*digit)
            .to_digit(16)
            .filter(|_| !digit.is_ascii_uppercase())?;
        Some(value << 4 | u128::from(digit))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str = "00-0123456789abcdef0123456789abcdef-00000000000000a1-01";

    fn sample(header: &str, per_million: u32) -> Option<TraceContext> {
        TraceContext::sample(Some(header.as_bytes()), per_million)
    }

    #[test]
    fn the_client_decides_if_it_sends_a_valid_header() {
        assert_eq!(sample(VALID, 0).unwrap().parent_id, Some(0xa1));
        assert!(sample(&format!("01{}-more", &VALID[2..]), 0).is_some());
        assert_eq!(sample(&format!("{}00", &VALID[..53]), 1_000_000), None);
    }

    #[test]
    fn an_invalid_header_counts_as_none() {
        for header in [
            String::new(),
            VALID[..54].to_owned(),
            format!("{VALID}-more"),
            VALID.to_uppercase(),
            format!("ff{}", &VALID[2..]),
            VALID.replace("a1", "00"),
            VALID.replace("0123456789abcdef", "0000000000000000"),
            VALID.replace("-01", "-+1"),
            "-".repeat(55),
        ] {
            assert_eq!(sample(&header, 0), None, "{header}");
            assert_eq!(sample(&header, 1_000_000).unwrap().parent_id, None);
        }
    }
}
