//! Limits on the resources that another member can occupy, and on waiting for it.

use std::time::Duration;

/// Maximum gRPC frame on a message stream. A batch has up to 1 MiB or a single message. A raft
/// message has up to 1 MiB of entries or a single longer one: a client request of at most 256 MiB,
/// plus overhead.
///
/// The limit is the maximum of `--max-request-bytes`, not this member's own value. Other members
/// may have a larger one, and a member that refused their entries could not follow the leader.
/// Memory is allocated as the bytes arrive, for one frame at a time per member.
pub const FRAME_BYTES_MAX: usize = (256 << 20) + (1 << 20);
/// Maximum messages in a batch.
pub const BATCH_MESSAGES_MAX: usize = 4_096;
/// Size in bytes at which a batch is complete.
pub(super) const BATCH_BYTES: usize = 1 << 20;
/// Maximum size of a Hello or an ack, with framing.
pub const HELLO_BYTES_MAX: usize = 4 << 10;
/// Maximum size of a unary request: a Hello and a command.
pub const REQUEST_BYTES_MAX: usize = COMMAND_BYTES_MAX + HELLO_BYTES_MAX;
/// Maximum size of a unary response. Member lists are the longest, with kilobytes per member.
pub(super) const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// Maximum queued messages for a connected member.
pub(super) const QUEUE_MESSAGES_MAX: usize = 4_096;
/// Maximum queued bytes for a member. Raft has fewer bytes in flight to a follower.
pub(super) const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Maximum queued messages for a member without a stream. Only the newest are kept, since old ones
/// are useless after a reconnect.
pub(super) const DISCONNECTED_QUEUE_MESSAGES_MAX: usize = 64;

/// Maximum size of a snapshot piece in bytes.
pub(super) const PIECE_BYTES_MAX: usize = 256 << 10;
/// Maximum size of a snapshot's metadata: configuration and position.
pub const SNAPSHOT_MESSAGE_BYTES_MAX: usize = 1 << 20;
/// Pieces buffered between the thread that reads or writes a snapshot and the connection.
pub(super) const PIECES_AHEAD: usize = 4;
/// Maximum concurrent outgoing snapshots.
pub(super) const OUTGOING_SNAPSHOTS_MAX: usize = 2;
/// A snapshot transfer without progress is aborted after this time.
pub(super) const SNAPSHOT_STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for the result after the last piece, while the receiver verifies and syncs the snapshot.
pub(super) const SNAPSHOT_RESULT_TIMEOUT: Duration = Duration::from_secs(600);

/// Maximum members of a cluster.
pub const MEMBERS_MAX: usize = 64;
/// Maximum peer URLs, and maximum client URLs, of a member.
pub const URLS_MAX: usize = 32;
/// Maximum length of a URL.
pub const URL_BYTES_MAX: usize = 2_048;
/// Maximum length of a member name.
pub const NAME_BYTES_MAX: usize = 255;
/// Maximum length of a version text.
pub const VERSION_BYTES_MAX: usize = 64;
/// Maximum leases in one call.
pub const LEASES_MAX: usize = 1_024;
/// Maximum size of an encoded caller, or of a command with its caller.
pub const COMMAND_BYTES_MAX: usize = 1 << 20;

/// Maximum unauthenticated connections. Beyond it, one of them is closed. A member authenticates
/// within milliseconds.
pub(super) const UNAUTHENTICATED_MAX: usize = 32;
/// Maximum concurrent calls on an unauthenticated connection. Members wait for the response to
/// their first call.
pub(super) const UNAUTHENTICATED_CALLS_MAX: usize = 4;
/// Maximum connections per member: one for messages and calls, one for a snapshot, one for a
/// repair, and an old one whose loss this member has not noticed yet. Beyond it, the oldest is
/// closed.
pub(super) const CONNECTIONS_PER_MEMBER: usize = 4;
/// Time from accepting a connection to a valid Hello.
pub(super) const HELLO_DEADLINE: Duration = Duration::from_secs(5);
/// Time in which the key of a new member must become known. Resolvers often remember for 30 s that
/// its host name did not exist.
pub(super) const KEY_DEADLINE: Duration = Duration::from_secs(60);
/// Timeout for establishing a connection, including the TLS handshake.
pub(super) const DIAL_DEADLINE: Duration = Duration::from_secs(3);
/// Initial back-off before reconnecting to a member. It doubles each time.
pub(super) const BACK_OFF_MIN: Duration = Duration::from_millis(50);
/// Maximum back-off before reconnecting to a member.
pub(super) const BACK_OFF_MAX: Duration = Duration::from_secs(1);
/// Interval for measuring round-trip times. It is short, so that packet loss shows.
pub(super) const ROUND_TRIP_INTERVAL: Duration = Duration::from_millis(100);
/// A probe behind more bytes than this measures the load, not the link. Its delay then counts only
/// beyond [`BUSY_LINK_DELAY`].
pub(super) const BUSY_LINK_BYTES: usize = 512 << 10;
pub(super) const BUSY_LINK_DELAY: Duration = Duration::from_secs(5);
/// Interval for checking certificates and stalled connections.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Time limit for the response to a ping on an incoming connection. On a slow link, it waits behind
/// a whole window of data. A dead member is detected much earlier, because no bytes arrive.
pub(super) const PING_TIMEOUT: Duration = Duration::from_secs(600);
/// Flow-control window of a stream in bytes: several batches of messages, or the read-ahead of a
/// snapshot.
pub(super) const STREAM_WINDOW: u32 = 4 << 20;
/// Flow-control window of a connection in bytes. It is larger than that of a stream, so that calls
/// can proceed beside a full stream. Each unauthenticated client can also occupy this much memory.
pub(super) const CONNECTION_WINDOW: u32 = 5 << 20;
/// Maximum size of an HTTP/2 frame. Smaller frames would split batches, which then have to be
/// copied.
pub(super) const HTTP_FRAME_BYTES_MAX: u32 = 2 << 20;
/// Maximum size of HTTP headers in bytes.
pub(super) const HEADER_LIST_BYTES: u32 = 16 << 10;
/// Maximum concurrent streams per connection: one for messages, and calls.
pub(super) const STREAMS_MAX: u32 = 256;
/// Maximum reset streams that are not processed yet (rapid reset, CVE-2023-44487). All calls of a
/// member may time out at once.
pub(super) const PENDING_RESETS_MAX: usize = STREAMS_MAX as usize;
