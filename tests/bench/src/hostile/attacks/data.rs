//! The keys of the attacks, and the data that the attacker (A) stores before an attack.

use crate::{
    client::{
        grpc::frame,
        operations::{send_all, store_keys},
        requests::*,
    },
    hostile::settings::Scale,
    servers::Identity,
};
use anyhow::Result;
use std::iter::repeat_n;

/// Prefix of the keys that A stores before an attack.
pub(super) const STORED: &str = "/alice/stored/";

/// Prefix of the keys that A writes during an attack.
pub(super) const WRITTEN: &str = "/alice/written/";

pub(super) const HOT_KEY: &str = "/alice/hot";

pub(super) const SMALL_KEYS: usize = 100_000;

pub(crate) const MANY_USERS: usize = 200;

/// A little less than the default of `--max-request-bytes`.
pub(super) const BIG_VALUE_BYTES: usize = 1_400_000;

/// The TTL of leases that outlast an attack.
pub(super) const LONG_TTL_SECONDS: i64 = 86_400;

/// What A stores before the measurement.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Data {
    None,
    SmallKeys,
    /// Small keys, and big values next to each other in their midst.
    MixedSizes,
    /// Many revisions of a few keys.
    History,
    BigValue,
}

impl Data {
    pub(crate) fn store(self, alice: &Identity, scale: Scale) -> Result<()> {
        match self {
            Self::None => Ok(()),
            Self::SmallKeys => store_keys(alice.dialer(), STORED, scale.of(SMALL_KEYS), 100),
            Self::MixedSizes => {
                let (prefix, value) = (big_values_prefix(scale), random_value(BIG_VALUE_BYTES));
                let request = |number| (PUT, frame(&put(&numbered(&prefix, number), &value)));
                send_all(alice.dialer(), 4, (0..scale.of(300)).map(request))?;
                Self::SmallKeys.store(alice, scale)
            }
            Self::History => {
                let request = frame(&put_all(STORED, 0..20, &random_value(100), 0));
                send_all(
                    alice.dialer(),
                    64,
                    repeat_n((TXN, request), scale.of(10_000)),
                )
            }
            Self::BigValue => {
                let request = frame(&put(HOT_KEY, &random_value(BIG_VALUE_BYTES)));
                send_all(alice.dialer(), 1, [(PUT, request)])
            }
        }
    }
}

pub(super) fn big_values_prefix(scale: Scale) -> String {
    numbered(STORED, scale.of(SMALL_KEYS) / 2) + "/"
}
