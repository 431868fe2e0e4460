//! A channel that removes the details of errors. tonic 0.14 panics if they are not base64.

use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use http_body_util::BodyExt;
use std::task::{Context, Poll};
use tonic::Status;
use tonic::body::Body;
use tonic::transport::{Channel, Error};
use tower_service::Service;

#[derive(Clone)]
pub(super) struct WithoutDetails(pub(super) Channel);

impl Service<http::Request<Body>> for WithoutDetails {
    type Response = http::Response<Body>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Self::Response, Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        self.0.call(request).map_ok(without_details).boxed()
    }
}

fn without_details(mut response: http::Response<Body>) -> http::Response<Body> {
    response.headers_mut().remove(Status::GRPC_STATUS_DETAILS);
    response.map(|body| {
        Body::new(body.map_frame(|mut frame| {
            if let Some(trailers) = frame.trailers_mut() {
                trailers.remove(Status::GRPC_STATUS_DETAILS);
            }
            frame
        }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_details_are_no_panic() {
        let response = http::Response::builder()
            .header("grpc-status", "14")
            .header("grpc-status-details-bin", "!");
        let response = without_details(response.body(Body::empty()).unwrap());
        assert!(Status::from_header_map(response.headers()).is_some());
    }
}
