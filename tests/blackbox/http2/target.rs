//! A server under attack, and the limits of what the attack may cost.

use holdfast_harness::{
    MIB, PATIENCE, Raw, Server, ServerOptions, cpu_time, eventually, peak_rss_bytes, rss_bytes,
    soon,
    wire::{get, put, values},
};
use std::time::Duration;

/// What one attack may cost the server.
#[derive(Clone, Copy)]
pub(crate) struct Cost {
    /// The growth of its resident memory.
    pub(crate) memory_bytes: u64,
    /// Unlike the elapsed time, this depends little on what else the machine does.
    pub(crate) cpu: Duration,
}

impl Cost {
    /// For attacks that reach no request handler.
    pub(crate) const FRAMES: Self = Self {
        memory_bytes: 32 * MIB,
        cpu: Duration::from_secs(2),
    };
    /// For attacks that start thousands of calls.
    pub(crate) const CALLS: Self = Self {
        memory_bytes: 160 * MIB,
        cpu: Duration::from_secs(10),
    };

    /// Like [`Self::CALLS`], with another limit for memory.
    pub(crate) const fn mebibytes(count: u64) -> Self {
        Self {
            memory_bytes: count * MIB,
            ..Self::CALLS
        }
    }
}

pub(crate) struct Target {
    pub(crate) server: Server,
    /// The well-behaved client.
    pub(crate) other: Raw,
    pub(crate) port: u16,
    initial_rss_bytes: u64,
}

impl Target {
    pub(crate) async fn start() -> Self {
        Self::start_with(ServerOptions::new()).await
    }

    /// Starts a server whose key `large` has a value of 1 MiB.
    pub(crate) async fn start_with(options: ServerOptions) -> Self {
        // The CPU time of the server must be that of the attack.
        let server = Server::start_with(options.idle_neighbour());
        let other = server.raw().await;
        let large = put("large", &"v".repeat(MIB as usize));
        other.put(large).await.unwrap();
        Self {
            other,
            port: server.port(),
            initial_rss_bytes: rss_bytes(server.pid()),
            server,
        }
    }

    /// Runs the attack, and checks its cost. Another client must be served during and after it.
    /// An attack returns its connections, so that they are still open at the checks.
    pub(crate) async fn withstands<T>(&self, limit: Cost, attack: impl Future<Output = T>) -> T {
        let pid = self.server.pid();
        let before = cpu_time(pid);
        let (attacker, ()) = tokio::join!(Box::pin(attack), Box::pin(self.serves_other()));
        self.becomes_idle().await;
        Box::pin(self.serves_other()).await;
        let cpu = cpu_time(pid) - before;
        let grown = peak_rss_bytes(pid).saturating_sub(self.initial_rss_bytes);
        eprintln!("the attack cost {} MiB and {cpu:?}", grown / MIB);
        assert!(grown <= limit.memory_bytes, "too much memory");
        assert!(cpu <= limit.cpu, "too much CPU time");
        attacker
    }

    async fn serves_other(&self) {
        for round in 0..10 {
            let value = round.to_string();
            let written = soon("a put of another client", self.other.put(put("k", &value)));
            written.await.unwrap();
            let read = soon("a get of another client", self.other.range(get("k")));
            assert_eq!(values(&read.await.unwrap()), [value]);
        }
    }

    /// Fails if the server keeps working although the attacker sends no more.
    async fn becomes_idle(&self) {
        const WINDOW: Duration = Duration::from_millis(200);
        let is_idle = async || {
            let before = cpu_time(self.server.pid());
            tokio::time::sleep(WINDOW).await;
            (cpu_time(self.server.pid()) == before).then_some(())
        };
        eventually(PATIENCE, "the server becomes idle", is_idle).await;
    }
}
