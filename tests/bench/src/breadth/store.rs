//! The keys that all kinds of call find.

use super::kinds::{HUGE, LARGE, LEASED, LEASES, SMALL};
use crate::{
    client::{
        grpc::frame,
        operations::{send_all, store_keys},
        requests::{GRANT, TXN, numbered, put, put_all, random_value, txn},
    },
    servers::{Deployment, Identity},
};
use anyhow::Result;
use holdfast_proto::etcdserverpb::{LeaseGrantRequest, request_op::Request};
use rand::{SeedableRng, rngs::StdRng, seq::SliceRandom};

/// Every key whose number is a multiple of this is written twice.
const OVERWRITTEN: usize = 4;
const KEYS_PER_TRANSACTION: usize = 10;

/// Numbered keys with values of one size.
pub(super) struct Keys {
    pub(super) prefix: &'static str,
    pub(super) count: usize,
    pub(super) value_bytes: usize,
}

impl Keys {
    pub(super) fn key(&self, number: usize) -> String {
        numbered(self.prefix, number % self.count)
    }

    pub(super) fn bytes(&self) -> usize {
        self.count * self.value_bytes
    }

    /// The number of writes so far.
    pub(super) fn events(&self) -> usize {
        self.count + self.count.div_ceil(OVERWRITTEN)
    }
}

/// Writes the keys in random order, so that neighbouring keys have distant revisions.
pub(super) fn fill(deployment: &Deployment, user: &Identity, further_tenants: usize) -> Result<()> {
    for number in 0..further_tenants {
        let name = format!("other-{number}");
        let root = deployment.create_tenant(&name)?.root;
        store_keys(root.dialer(), &format!("/{name}/"), 1_000, 256)?;
    }
    let mut random = StdRng::seed_from_u64(1);
    for step in [1, OVERWRITTEN] {
        for keys in [&SMALL, &LARGE, &HUGE] {
            let mut numbers = Vec::from_iter((0..keys.count).step_by(step));
            numbers.shuffle(&mut random);
            let write = |number: &usize| {
                Request::RequestPut(put(&keys.key(*number), &random_value(keys.value_bytes)))
            };
            let batch = if keys.value_bytes > 100_000 {
                1
            } else {
                KEYS_PER_TRANSACTION
            };
            let requests = numbers
                .chunks(batch)
                .map(|some| (TXN, frame(&txn(some.iter().map(write)))));
            send_all(user.dialer(), 16, requests)?;
        }
    }
    let grant = |id| (GRANT, frame(&LeaseGrantRequest { id, ttl: 36_000 }));
    send_all(user.dialer(), 64, LEASES.map(grant))?;
    let leased = put_all(LEASED, 0..100, &random_value(256), LEASES.start);
    send_all(user.dialer(), 1, [(TXN, frame(&leased))])
}
