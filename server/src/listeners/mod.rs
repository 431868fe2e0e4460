//! Serves clients: from a listener's socket to the service or page that handles a request.

pub(crate) mod client_listeners;
pub(crate) mod draining;
pub(crate) mod protocols;
pub(crate) mod root_socket;
pub(crate) mod router;
pub(crate) mod serve;
