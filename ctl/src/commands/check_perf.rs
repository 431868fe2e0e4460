//! check perf: writes at a fixed rate, and judges throughput and latency by etcdctl's limits.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    io::{self, IsTerminal},
    time::Duration,
};

use bytes::Bytes;
use futures::future::join_all;
use holdfast_proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, DeleteRangeRequest, PutRequest, RangeRequest,
    RangeResponse,
};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Status;

use super::{Context, bad_arguments};
use crate::{
    Exit, Failure,
    cli::CheckPerfArgs,
    connect::{Link, Retry},
    failure::{DEADLINE, status_text},
    go_syntax::quote,
    key_range::prefix_range,
    output, shell,
    signals::Signals,
};

/// The length of a key after the prefix.
const KEY_BYTES: usize = 256;
static VALUE: [u8; 1024] = [0; 1024];
/// Clients share this many connections, to stay below the limits of descriptors and connections.
const MAX_CONNECTIONS: usize = 50;
/// A write that is late by at most this time is still sent, because timers are coarser than the
/// interval between writes.
const MAX_BURST: Duration = Duration::from_millis(20);
const MAX_ERROR_KINDS: usize = 16;
/// Keys in one delete, well below the default of `--max-deleted-keys`.
const DELETE_KEYS: i64 = 5000;
const MAINTENANCE_TIMEOUT: Duration = Duration::from_secs(30);

/// Writes per second, and clients that write at the same time.
fn load(name: &str) -> Result<(u32, usize), Failure> {
    match name {
        "s" | "small" => Ok((150, 50)),
        "m" | "medium" => Ok((1000, 200)),
        "l" | "large" => Ok((8000, 500)),
        "xl" | "xLarge" => Ok((15_000, 1000)),
        _ => Err(Failure::new(
            Exit::BadFeature,
            format!("unknown load option {name}"),
        )),
    }
}

pub(super) async fn run(context: &Context<'_>, args: &CheckPerfArgs) -> Result<(), Failure> {
    let duration = args.duration;
    let ((rate, clients), prefix) = (load(&args.load)?, &args.prefix);
    if duration.as_secs() == 0 {
        return bad_arguments("--duration must be at least 1s");
    }
    if !first_keys(context, prefix, 1).await?.kvs.is_empty() {
        let (quoted, word) = (quote(prefix.as_bytes()), shell::word(prefix));
        let text = format!(
            "prefix {quoted} has keys. Delete with 'holdfastctl del --prefix {word}' first"
        );
        return Err(Failure::new(Exit::InvalidInput, text));
    }
    let mut links = Vec::new();
    let endpoints = context.client.globals().endpoints.iter().cycle();
    for endpoint in endpoints.take(MAX_CONNECTIONS) {
        links.push(context.client.link(endpoint).await?);
    }
    let mut signals = Signals::new()?;
    let start = Instant::now();
    let writers = Writers {
        context,
        // The deletion is limited to this run's keys, whatever others write to the prefix.
        prefix: format!("{prefix}{:016x}", rand::random::<u64>()),
        interval: Duration::from_secs(1) / rate,
        next: Cell::new(start),
        end: Cell::new(start + duration),
        results: RefCell::default(),
    };
    let all = links.iter().cycle().take(clients);
    tokio::select! {
        _ = join_all(all.map(|link| writers.write(link))) => {}
        () = writers.stop_at_signal(&mut signals) => {}
        () = show_progress(start, duration) => {}
    }
    let (verdict, has_passed) = writers.results.take().verdict(rate, start.elapsed());
    if io::stderr().is_terminal() {
        output::write_stderr(b"\n");
    }
    let cleaned = tokio::select! {
        cleaned = clean_up(context, args, &writers.prefix) => cleaned,
        _ = signals.next() => Err(Failure::new(Exit::Interrupted, "the clean-up was interrupted")),
    };
    output::write_stdout(verdict.as_bytes())?;
    cleaned?;
    (has_passed.then_some(())).ok_or_else(|| Failure::reported(Exit::Error))
}

/// Prints the elapsed time periodically. Never returns.
async fn show_progress(start: Instant, duration: Duration) {
    loop {
        if io::stderr().is_terminal() {
            let (done, all) = (start.elapsed().as_secs(), duration.as_secs());
            output::write_control(io::stderr(), b"\r");
            output::write_stderr(format!("Writing: {} / {all} s", done.min(all)).as_bytes());
        }
        sleep(Duration::from_millis(250)).await;
    }
}

/// The schedule and the results that all writing clients share.
struct Writers<'a> {
    context: &'a Context<'a>,
    prefix: String,
    interval: Duration,
    /// When the next write is due.
    next: Cell<Instant>,
    end: Cell<Instant>,
    results: RefCell<WriteStatistics>,
}

impl Writers<'_> {
    /// One client: it takes the next due write whenever it has none in flight.
    async fn write(&self, link: &Link) {
        loop {
            let now = Instant::now();
            let due = self
                .next
                .get()
                .max(now.checked_sub(MAX_BURST).unwrap_or(now));
            if due >= self.end.get() {
                return;
            }
            self.next.set(due + self.interval);
            sleep_until(due).await;
            let random = format!("{:016x}", rand::random::<u64>());
            let request = PutRequest {
                key: format!("{}{random:0<1$}", self.prefix, KEY_BYTES - 16).into(),
                value: Bytes::from_static(&VALUE),
                ..PutRequest::default()
            };
            let put = |link: Link| {
                let request = request.clone();
                async move { link.kv().put(request).await }
            };
            let sent_at = Instant::now();
            let outcome = self.context.client.send(link.clone(), put).await;
            (self.results.borrow_mut()).add(outcome.map(|_| sent_at.elapsed()));
        }
    }

    /// Never returns: the writes in flight must end before their keys are deleted.
    async fn stop_at_signal(&self, signals: &mut Signals) {
        loop {
            signals.next().await;
            self.end.set(Instant::now());
        }
    }
}

/// The latencies of successful writes, in seconds, and the errors.
#[derive(Default)]
struct WriteStatistics {
    count: f64,
    sum: f64,
    sum_of_squares: f64,
    slowest: f64,
    errors: BTreeMap<String, u64>,
}

impl WriteStatistics {
    fn add(&mut self, outcome: Result<Duration, Status>) {
        match outcome {
            Ok(took) => {
                let seconds = took.as_secs_f64();
                self.count += 1.0;
                self.sum += seconds;
                self.sum_of_squares += seconds * seconds;
                self.slowest = self.slowest.max(seconds);
            }
            Err(status) => {
                let mut text = status_text(&status);
                if self.errors.len() >= MAX_ERROR_KINDS && !self.errors.contains_key(&text) {
                    text = "other errors".to_owned();
                }
                *self.errors.entry(text).or_default() += 1;
            }
        }
    }

    /// etcdctl's lines, and whether the check has passed.
    fn verdict(&self, rate: u32, elapsed: Duration) -> (String, bool) {
        let mut lines = Vec::new();
        if !self.errors.is_empty() {
            lines.push("FAIL: too many errors".to_owned());
        }
        let errors = self.errors.iter();
        lines.extend(errors.map(|(text, count)| format!("FAIL: ERROR({text}) -> {count}")));
        let (throughput, count) = (self.count / elapsed.as_secs_f64(), self.count.max(1.0));
        let variance = self.sum_of_squares / count - (self.sum / count).powi(2);
        let (slowest, deviation) = (self.slowest, variance.max(0.0).sqrt());
        lines.push(match throughput > 0.9 * f64::from(rate) {
            true => format!("PASS: Throughput is {throughput:.0} writes/s"),
            false => format!("FAIL: Throughput too low: {throughput:.0} writes/s"),
        });
        lines.push(match slowest <= 0.5 {
            true => format!("PASS: Slowest request took {slowest:.6}s"),
            false => format!("Slowest request took too long: {slowest:.6}s"),
        });
        lines.push(match deviation <= 0.1 {
            true => format!("PASS: Stddev is {deviation:.6}s"),
            false => format!("Stddev too high: {deviation:.6}s"),
        });
        let has_passed = lines.iter().all(|line| line.starts_with("PASS"));
        let last = if has_passed { "PASS" } else { "FAIL" };
        (format!("{}\n{last}\n", lines.join("\n")), has_passed)
    }
}

async fn first_keys(
    context: &Context<'_>,
    prefix: &str,
    limit: i64,
) -> Result<RangeResponse, Failure> {
    let (key, range_end) = prefix_range(prefix.as_bytes());
    let request = RangeRequest {
        key,
        range_end,
        limit,
        keys_only: true,
        ..RangeRequest::default()
    };
    Ok(context.client.range(&request).await?)
}

async fn clean_up(
    context: &Context<'_>,
    args: &CheckPerfArgs,
    prefix: &str,
) -> Result<(), Failure> {
    let revision = delete_keys(context, prefix).await.map_err(|failure| {
        failure.map_text(|text| format!("cannot delete the keys that begin with {prefix}: {text}"))
    })?;
    let print_line = |text: String| output::write_stdout(format!("{text}\n").as_bytes());
    if args.auto_compact {
        print_line(format!("Compacting with revision {revision}"))?;
        let request = CompactionRequest {
            revision,
            physical: true,
        };
        let compact = |link: Link| async move { link.kv().compact(request).await };
        send_maintenance(context, context.client.connect_any().await?, compact).await?;
        print_line(format!("Compacted with revision {revision}"))?;
    }
    if args.auto_defrag {
        for endpoint in &context.client.globals().endpoints {
            print_line(format!("Defragmenting {}", quote(endpoint.as_bytes())))?;
            let request = DefragmentRequest {};
            let defragment =
                |link: Link| async move { link.maintenance().defragment(request).await };
            send_maintenance(context, context.client.link(endpoint).await?, defragment).await?;
            print_line(format!("Defragmented {}", quote(endpoint.as_bytes())))?;
        }
    }
    Ok(())
}

/// Sends a request that may take longer than the command timeout.
async fn send_maintenance<T, R>(
    context: &Context<'_>,
    link: Link,
    request: impl Fn(Link) -> R,
) -> Result<(), Failure>
where
    R: Future<Output = Result<T, Status>>,
{
    let limit = MAINTENANCE_TIMEOUT.max(context.client.globals().command_timeout);
    match timeout(limit, context.client.send_without_timeout(link, request)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err(Failure::new(Exit::Error, DEADLINE)),
    }
}

/// Deletes the keys of `prefix` in parts, and returns a revision at which it has none.
async fn delete_keys(context: &Context<'_>, prefix: &str) -> Result<i64, Failure> {
    loop {
        let page = first_keys(context, prefix, DELETE_KEYS).await?;
        let Some(last) = page.kvs.last() else {
            return Ok(page.header.unwrap_or_default().revision);
        };
        let request = DeleteRangeRequest {
            key: Bytes::copy_from_slice(prefix.as_bytes()),
            range_end: [&last.key[..], b"\0"].concat().into(),
            prev_kv: false,
        };
        let delete = |link: Link| {
            let request = request.clone();
            async move { link.kv().delete_range(request).await }
        };
        context.client.call(Retry::Safe, delete).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdict for one second at a rate of 100. `writes` has counts and latencies in
    /// milliseconds.
    fn verdict(writes: &[(usize, u64)], error: Option<Status>) -> (String, bool) {
        let mut results = WriteStatistics::default();
        for (count, millis) in writes {
            (0..*count).for_each(|_| results.add(Ok(Duration::from_millis(*millis))));
        }
        error
            .into_iter()
            .for_each(|status| results.add(Err(status)));
        results.verdict(100, Duration::from_secs(1))
    }

    #[test]
    fn each_limit_alone_fails_the_check() {
        let good = "PASS: Throughput is 100 writes/s\nPASS: Slowest request took 0.030000s\n\
                    PASS: Stddev is 0.010000s\nPASS\n";
        assert_eq!(verdict(&[(50, 10), (50, 30)], None), (good.into(), true));
        let full = Some(Status::resource_exhausted("etcdserver: full"));
        for (writes, error, line) in [
            (
                &[(90, 10)][..],
                None,
                "FAIL: Throughput too low: 90 writes/s",
            ),
            (
                &[(100, 501)],
                None,
                "Slowest request took too long: 0.501000s",
            ),
            (&[(50, 0), (50, 400)], None, "Stddev too high: 0.200000s"),
            (&[(100, 10)], full, "FAIL: ERROR(etcdserver: full) -> 1"),
            (&[], None, "FAIL: Throughput too low: 0 writes/s"),
        ] {
            let (text, has_passed) = verdict(writes, error);
            assert!(text.lines().any(|printed| printed == line), "{text}");
            assert!(!has_passed && text.ends_with("\nFAIL\n"), "{text}");
        }
    }
}
