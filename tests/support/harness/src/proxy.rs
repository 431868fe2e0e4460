//! A TCP proxy whose destination and faults can change while clients keep its address.

use std::{net::Ipv4Addr, thread, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
};

/// What the proxy does with connections.
#[derive(Clone, Copy, Debug)]
pub enum Route {
    /// Forwards them to this port.
    To(u16),
    /// Like `To`, with this delay for each 16 KiB from the client.
    Slowly(u16, Duration),
    /// Like `To`, but refuses each HTTP `PUT`, as an object store without space does.
    Full(u16),
    /// Closes them.
    Nowhere,
    /// Keeps them open, and never responds.
    Hang,
}

/// A running proxy. It stops on drop.
pub struct Proxy {
    /// Its port on the loopback interface.
    pub port: u16,
    route: watch::Sender<Route>,
}

impl Proxy {
    /// Starts it on a thread of its own, because the test's runtime may be blocked.
    pub fn start(route: Route) -> Proxy {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let port = listener.local_addr().unwrap().port();
        let (route, mut routes) = watch::channel(route);
        let serve = async move {
            let listener = TcpListener::from_std(listener).unwrap();
            loop {
                tokio::select! {
                    Ok((client, _)) = listener.accept() => {
                        tokio::spawn(forward(client, routes.clone()));
                    }
                    changed = routes.changed() => if changed.is_err() { return },
                }
            }
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        thread::spawn(move || runtime.block_on(serve));
        Proxy { port, route }
    }

    /// Closes all connections, and treats new ones differently.
    pub fn set(&self, route: Route) {
        self.route.send_replace(route);
    }
}

async fn forward(mut client: TcpStream, mut routes: watch::Receiver<Route>) -> std::io::Result<()> {
    let route = *routes.borrow_and_update();
    let (Route::To(port) | Route::Slowly(port, _) | Route::Full(port)) = route else {
        if matches!(route, Route::Hang) {
            // An error means that the proxy has stopped.
            let _ = routes.changed().await;
        }
        return Ok(());
    };
    let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    client.set_nodelay(true).and(server.set_nodelay(true))?;
    let ((mut requests, mut to_client), (mut responses, mut to_server)) =
        (client.split(), server.split());
    // Forwards the client's bytes, and returns whether it stopped at a `PUT` that must be refused.
    let there = async {
        let mut piece = vec![0; 16 << 10];
        while let length @ 1.. = requests.read(&mut piece).await? {
            match route {
                Route::Full(_) if piece.starts_with(b"PUT ") => return Ok(true),
                Route::Slowly(_, delay) => tokio::time::sleep(delay).await,
                _ => {}
            }
            to_server.write_all(&piece[..length]).await?;
        }
        Ok::<_, std::io::Error>(false)
    };
    let is_refused = tokio::select! {
        is_refused = there => is_refused?,
        _ = tokio::io::copy(&mut responses, &mut to_client) => false,
        _ = routes.changed() => false,
    };
    if is_refused {
        let response =
            "HTTP/1.1 507 Insufficient Storage\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
        to_client.write_all(response.as_bytes()).await?;
        tokio::io::copy(&mut requests, &mut tokio::io::sink()).await?;
    }
    Ok(())
}
