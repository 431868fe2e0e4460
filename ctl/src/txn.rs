//! Parser for the text format of transactions.

use std::{
    ffi::OsString,
    io::{self, BufRead},
    os::unix::ffi::OsStringExt,
};

use bytes::Bytes;
use holdfast_proto::etcdserverpb::{
    Compare, RequestOp, TxnRequest,
    compare::{CompareResult, CompareTarget, TargetUnion},
    request_op::Request,
};

use crate::{
    Exit, Failure,
    cli::{TxnLine, parse_words},
    commands::kv,
    go_syntax::{parse_int, quote, split_arguments, unquote_prefix},
};

/// Reads a transaction of three sections, each ended by an empty line. `prompt` is called with the
/// name of each section before it is read.
///
/// # Errors
///
/// Input that ends early or cannot be parsed (exit code 3), or a request with invalid arguments
/// (128).
pub fn read_transaction(
    mut input: impl BufRead,
    mut prompt: impl FnMut(&str) -> Result<(), Failure>,
) -> Result<TxnRequest, Failure> {
    prompt("compares:")?;
    let compare = read_section(&mut input, parse_compare)?;
    prompt("success requests (get, put, del):")?;
    let success = read_section(&mut input, parse_request)?;
    prompt("failure requests (get, put, del):")?;
    let failure = read_section(&mut input, parse_request)?;
    Ok(TxnRequest {
        compare,
        success,
        failure,
    })
}

fn read_section<T>(
    input: &mut impl BufRead,
    parse: impl Fn(&[u8]) -> Result<T, Failure>,
) -> Result<Vec<T>, Failure> {
    let mut items = Vec::new();
    loop {
        let mut line = Vec::new();
        input
            .read_until(b'\n', &mut line)
            .map_err(|error| invalid(error.to_string()))?;
        // A line without a newline may be incomplete.
        if !line.ends_with(b"\n") {
            return Err(invalid("EOF"));
        }
        match line.trim_ascii() {
            b"" => return Ok(items),
            line => items.push(parse(line)?),
        }
    }
}

/// Parses `target("key") op "value"`.
///
/// # Errors
///
/// The line has another format (exit code 3).
pub fn parse_compare(line: &[u8]) -> Result<Compare, Failure> {
    let shown = String::from_utf8_lossy(line);
    let malformed = |detail: &str| invalid(format!("malformed comparison: {shown}{detail}"));
    let Some(open) = line.iter().position(|byte| *byte == b'(') else {
        return Err(malformed(""));
    };
    let (target, rest) = (&line[..open], &line[open + 1..]);
    let parts = compare_parts(rest);
    let [Some(key), Some(operator), Some(value)] = parts else {
        let [key, operator, value] = parts.map(Option::unwrap_or_default);
        return Err(malformed(&format!(
            "; got {}({}) {} {}",
            String::from_utf8_lossy(target),
            quote(&key),
            String::from_utf8_lossy(&operator),
            quote(&value)
        )));
    };
    let number_of_base = |base| {
        parse_int(&String::from_utf8_lossy(&value), base)
            .map_err(|_| invalid(format!("invalid txn compare request: {shown}")))
    };
    let number = || number_of_base(10);
    let (target, operand) = match target {
        b"ver" | b"version" => (CompareTarget::Version, TargetUnion::Version(number()?)),
        b"c" | b"create" => (
            CompareTarget::Create,
            TargetUnion::CreateRevision(number()?),
        ),
        b"m" | b"mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number()?)),
        b"val" | b"value" => (CompareTarget::Value, TargetUnion::Value(value.into())),
        // Hexadecimal, like all printed ids. etcdctl documents decimal ids here, but crashes on
        // them.
        b"lease" => (
            CompareTarget::Lease,
            TargetUnion::Lease(number_of_base(16)?),
        ),
        _ => {
            let target = String::from_utf8_lossy(target);
            return Err(malformed(&format!(" (unknown target {target})")));
        }
    };
    let result = match operator.as_slice() {
        b"=" => CompareResult::Equal,
        b"!=" => CompareResult::NotEqual,
        b">" => CompareResult::Greater,
        b"<" => CompareResult::Less,
        _ => {
            let operator = String::from_utf8_lossy(&operator);
            return Err(malformed(&format!(" (unknown operator {operator})")));
        }
    };
    Ok(Compare {
        result: result.into(),
        target: target.into(),
        key: key.into(),
        range_end: Bytes::new(),
        target_union: Some(operand),
    })
}

/// The key, the operator and the value of `"key") op "value"`, each `None` if missing. The operator
/// must be surrounded by blanks.
fn compare_parts(text: &[u8]) -> [Option<Vec<u8>>; 3] {
    let text = text.trim_ascii_start();
    let Some((key, length)) = unquote_prefix(text) else {
        return [None, None, None];
    };
    let Some(rest) = text[length..].strip_prefix(b")") else {
        return [Some(key), None, None];
    };
    let tail = rest.trim_ascii_start();
    if tail.is_empty() || tail.len() == rest.len() {
        return [Some(key), None, None];
    }
    let end = tail.iter().position(u8::is_ascii_whitespace);
    let (operator, rest) = tail.split_at(end.unwrap_or(tail.len()));
    let value = unquote_prefix(rest.trim_ascii_start()).map(|(value, _)| value);
    [Some(key), Some(operator.to_vec()), value]
}

/// Parses one `get`, `put` or `del` line with its flags.
///
/// # Errors
///
/// The line is not one of these requests (exit code 3), or has invalid arguments (128) or flag
/// values (4).
pub fn parse_request(line: &[u8]) -> Result<RequestOp, Failure> {
    let shown = String::from_utf8_lossy(line);
    let arguments = split_arguments(line).map_err(|argument| {
        invalid(format!(
            "bad quoting: {}",
            String::from_utf8_lossy(&argument)
        ))
    })?;
    if arguments.len() < 2 {
        return Err(invalid(format!("invalid txn compare request: {shown}")));
    }
    let words = arguments.into_iter().map(OsString::from_vec);
    let line = parse_words("txn", words).map_err(|failure| match failure.exit() {
        Exit::BadArguments => failure,
        _ => invalid(format!("invalid txn request: {shown}")),
    })?;
    let request = match line {
        TxnLine::Get(args) => Request::RequestRange(kv::range_request(&args)?),
        // The value cannot be read from standard input, which contains the transaction.
        TxnLine::Put(args) => Request::RequestPut(kv::put_request(&args, io::empty())?),
        TxnLine::Del(args) => Request::RequestDeleteRange(kv::delete_request(&args)?),
    };
    Ok(RequestOp {
        request: Some(request),
    })
}

fn invalid(text: impl Into<String>) -> Failure {
    Failure::new(Exit::InvalidInput, text)
}
