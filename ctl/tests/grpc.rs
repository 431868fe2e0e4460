//! A gRPC server whose responses a test defines. Not tonic's own, which would need all methods of a
//! service.

use std::{future::Future, io, net::TcpListener, sync::Arc};

use holdfast_certs::{ServerTls, accept};
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::{
    Request, Response, Status,
    body::Body,
    codec::Codec,
    server::{Grpc, UnaryService},
};
use tonic_prost::ProstCodec;

/// Serves requests on a free port until the process exits, and returns the address. An error of
/// `handler` resets the stream without a response.
pub(crate) fn start<H, F>(tls: Option<ServerTls>, handler: H) -> String
where
    H: Fn(http::Request<Incoming>) -> F + Clone + Send + 'static,
    F: Future<Output = io::Result<http::Response<Body>>> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    listener.set_nonblocking(true).expect("a socket");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    let tls = tls.map(Arc::new);
    std::thread::spawn(move || runtime.block_on(serve(listener, tls, handler)));
    address
}

async fn serve<H, F>(listener: TcpListener, tls: Option<Arc<ServerTls>>, handler: H)
where
    H: Fn(http::Request<Incoming>) -> F + Clone + Send + 'static,
    F: Future<Output = io::Result<http::Response<Body>>> + Send + 'static,
{
    let listener = tokio::net::TcpListener::from_std(listener).expect("a socket");
    while let Ok((socket, _)) = listener.accept().await {
        let (tls, handler) = (tls.clone(), handler.clone());
        tokio::spawn(async move {
            match &tls {
                None => connection(socket, handler).await,
                // A refused client has its error already.
                Some(tls) => {
                    if let Ok((stream, _)) = accept(tls, socket).await {
                        connection(stream, handler).await;
                    }
                }
            }
        });
    }
}

async fn connection<H, F>(io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, handler: H)
where
    H: Fn(http::Request<Incoming>) -> F + Clone + Send + 'static,
    F: Future<Output = io::Result<http::Response<Body>>> + Send + 'static,
{
    // A client may close its connection at any time.
    let _ = http2::Builder::new(TokioExecutor::new())
        .serve_connection(TokioIo::new(io), service_fn(handler))
        .await;
}

/// Responds to a request with one message.
pub(crate) async fn unary<Q, A>(
    request: http::Request<Incoming>,
    respond: impl FnOnce(Q) -> Result<A, Status>,
) -> http::Response<Body>
where
    Q: Send + 'static,
    A: Send + 'static,
    ProstCodec<A, Q>: Codec<Encode = A, Decode = Q> + Default,
{
    Grpc::new(<ProstCodec<A, Q>>::default())
        .unary(UnaryHandler(Some(respond)), request)
        .await
}

struct UnaryHandler<F>(Option<F>);

impl<Q, A, F: FnOnce(Q) -> Result<A, Status>> UnaryService<Q> for UnaryHandler<F> {
    type Response = A;
    type Future = std::future::Ready<Result<Response<A>, Status>>;

    fn call(&mut self, request: Request<Q>) -> Self::Future {
        let respond = self.0.take().expect("asked once");
        std::future::ready(respond(request.into_inner()).map(Response::new))
    }
}
