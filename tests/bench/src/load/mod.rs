//! The load generator. A [`Workload`] describes requests and watches, a [`Job`] directs it at a
//! server, and [`measure`] runs jobs together. Failed requests are never retried.

mod generator;
mod measurement;
mod record;
mod sender;
mod watchers;
mod workload;

pub(crate) use measurement::{Measurement, Timing, measure, measure_while, run_while};
pub(crate) use record::{Class, Record};
pub(crate) use workload::{Job, Operation, Pace, Watches, Workload, store_all};
