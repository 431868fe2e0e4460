//! The calls with which a member exchanges the usage of tenants and tokens with the others.

use super::call_error::CallError;
use super::net::PeerNet;
use holdfast_proto::peer as pb;
use std::time::Duration;

/// Members keep their connections open, so one without a connection is most likely down.
const CONNECTION_TIMEOUT: Duration = Duration::from_millis(250);
/// Below the 5 s for which `holdfastctl` waits by default.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// A client waits for this. A member that misses a login only has to hash a password.
const LOGIN_TIMEOUT: Duration = Duration::from_millis(250);

impl PeerNet {
    /// Asks a member what these tenants use there.
    ///
    /// # Errors
    /// No connection or no response in time, or an error response.
    pub async fn usage(&self, to: u64, tenants: Vec<u32>) -> Result<pb::UsageResponse, CallError> {
        let hello = Some(self.shared.me.hello(to));
        let request = pb::UsageRequest { hello, tenants };
        let no_connection = tokio::time::sleep(CONNECTION_TIMEOUT);
        self.call_unless(no_connection, to, "Usage", &request, RESPONSE_TIMEOUT)
            .await
    }

    /// Asks a member for the tokens whose lifetime was extended.
    ///
    /// # Errors
    /// As for [`Self::usage`].
    pub async fn extended_tokens(&self, to: u64) -> Result<pb::ExtendedTokensResponse, CallError> {
        let hello = Some(self.shared.me.hello(to));
        let request = pb::ExtendedTokensRequest { hello };
        let no_connection = tokio::time::sleep(CONNECTION_TIMEOUT);
        self.call_unless(
            no_connection,
            to,
            "ExtendedTokens",
            &request,
            RESPONSE_TIMEOUT,
        )
        .await
    }

    /// Tells a member that a login has yielded `token`.
    ///
    /// # Errors
    /// As for [`Self::usage`].
    pub async fn report_login(
        &self,
        to: u64,
        token: pb::ExtendedToken,
    ) -> Result<pb::LoginResponse, CallError> {
        let request = pb::LoginRequest {
            hello: Some(self.shared.me.hello(to)),
            token: Some(token),
        };
        let no_connection = tokio::time::sleep(CONNECTION_TIMEOUT);
        self.call_unless(no_connection, to, "Login", &request, LOGIN_TIMEOUT)
            .await
    }
}
