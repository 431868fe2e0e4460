//! The local addresses of the console's connections, by which it recognises its audit records.
//!
//! A header would not do, because any client could send it. The server takes a record's source from
//! the socket. Behind a proxy or NAT the addresses differ, and no record is recognised.

use std::{collections::VecDeque, net::SocketAddr, sync::Arc};

use parking_lot::Mutex;

use crate::console::format;

/// Two connections for each member of a large cluster. The oldest are forgotten.
const MAX_SOURCES: usize = 64;

/// Each address, with the time of its connection. Earlier, another program may have had the port.
#[derive(Clone, Default)]
pub(crate) struct SourceAddresses(Arc<Mutex<VecDeque<(SocketAddr, String)>>>);

impl SourceAddresses {
    pub(crate) fn add(&self, address: SocketAddr) {
        let mut all = self.0.lock();
        all.push_front((address, format::timestamp(format::now())));
        all.truncate(MAX_SOURCES);
    }

    /// Whether the source and the time of an audit record belong to one of the connections.
    pub(crate) fn contains(&self, source: &str, time: &str) -> bool {
        let Ok(mut source) = source.parse::<SocketAddr>() else {
            return false;
        };
        // An IPv6 listener sees IPv4 clients at mapped addresses.
        source.set_ip(source.ip().to_canonical());
        let all = self.0.lock();
        all.iter()
            .any(|(address, since)| *address == source && since.as_str() <= time)
    }
}
