//! Runs jobs on one thread. In a closed loop, each response triggers the next request. In an open
//! loop, requests start at a fixed rate.

use super::{
    record::{Period, Record},
    sender::Sender,
    watchers::Watchers,
    workload::{Job, Pace},
};
use crate::client::{grpc::Connection, requests::with_timeout, thread::ClientThread};
use anyhow::Result;
use std::{
    cell::RefCell,
    rc::Rc,
    time::{Duration, Instant},
};
use tokio::{
    sync::watch,
    task::{JoinSet, yield_now},
    time::interval_at,
};

/// Starts a client with these jobs. Returns when all have connected and created their watches.
pub(super) fn start(jobs: Vec<Job>, period: Period) -> Result<ClientThread<Record>> {
    let (stop, is_stopped) = watch::channel(false);
    let connect = async move || {
        let record = Rc::new(RefCell::new(Record::new(period)?));
        let mut generators = Vec::new();
        for job in jobs {
            generators.push(Generator::connect(job, record.clone(), is_stopped.clone()).await?);
        }
        Ok((generators, record))
    };
    ClientThread::spawn(connect, async move |(generators, record), signal| {
        let mut tasks = JoinSet::new();
        for generator in generators {
            tasks.spawn_local(Rc::new(generator).run());
        }
        let _ = signal.await;
        stop.send_replace(true);
        tasks.join_all().await;
        record.borrow().clone()
    })
}

struct Generator {
    job: Job,
    connections: Vec<Connection>,
    sender: Sender,
    watchers: Rc<Watchers>,
    record: Rc<RefCell<Record>>,
    is_stopped: watch::Receiver<bool>,
}

impl Generator {
    async fn connect(
        job: Job,
        record: Rc<RefCell<Record>>,
        is_stopped: watch::Receiver<bool>,
    ) -> Result<Self> {
        let mut connections = Vec::new();
        for dialer in job.dialers.iter().cycle().take(job.workload.connections) {
            connections.push(Connection::open(dialer).await?);
        }
        Ok(Self {
            sender: Sender::new(&job, &mut connections[0]).await?,
            watchers: Watchers::start(&job, &mut connections, record.clone()).await?,
            job,
            connections,
            record,
            is_stopped,
        })
    }

    /// Sends requests until the client is stopped, and waits for the last responses and events.
    async fn run(self: Rc<Self>) {
        match self.job.workload.pace {
            Pace::InFlight(count) => self.closed_loop(count).await,
            Pace::PerSecond(rate) => self.open_loop(rate).await,
        }
        if let Err(error) = self.watchers.finish(self.sender.puts.get()).await {
            self.record.borrow_mut().fail(&self.job.prefix, &error);
        }
    }

    async fn closed_loop(self: &Rc<Self>, in_flight: usize) {
        let mut loops = JoinSet::new();
        for connection in self.connections.iter().cycle().take(in_flight) {
            let (generator, mut connection) = (self.clone(), connection.clone());
            loops.spawn_local(async move {
                // A loop that starts late still sends a request, so that no run passes unchecked.
                generator.request(&mut connection).await;
                while !*generator.is_stopped.borrow() {
                    generator.request(&mut connection).await;
                }
            });
        }
        loops.join_all().await;
    }

    async fn open_loop(self: &Rc<Self>, rate: f64) {
        let interval = Duration::from_secs_f64(1.0 / rate);
        // Jobs with the same rate must not send at the same moments.
        let first = Instant::now() + interval.mul_f64(rand::random());
        let mut ticks = interval_at(first.into(), interval);
        let mut is_stopped = self.is_stopped.clone();
        let mut requests = JoinSet::new();
        for connection in self.connections.iter().cycle() {
            tokio::select! {
                _ = is_stopped.changed() => break,
                _ = ticks.tick() => {}
            }
            let (generator, mut connection) = (self.clone(), connection.clone());
            requests.spawn_local(async move { generator.request(&mut connection).await });
            while requests.try_join_next().is_some() {}
        }
        requests.join_all().await;
    }

    async fn request(&self, connection: &mut Connection) {
        let started_at = Instant::now();
        match with_timeout(self.sender.send(connection)).await {
            Ok(()) => {
                let time = started_at..Instant::now();
                let mut record = self.record.borrow_mut();
                record.count_put_bytes(self.job.workload.put_bytes(), time.end);
                record.add_to_timeline(self.job.workload.operation, &time);
                record.succeed(self.sender.class(), time);
            }
            Err(error) => {
                self.record.borrow_mut().fail(&self.job.prefix, &error);
                // A closed connection fails without waiting, so no other task would ever run.
                yield_now().await;
            }
        }
    }
}
