use super::*;
use crate::resolve::{Origin, Resolver};
use holdfast_certs::{LeafRequest, PeerPolicy};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A resolver that hangs for names that end in `.dead`, until `silence` is dropped. All other names
/// resolve to this machine.
struct Dns {
    silence: Sender<()>,
    asked: Arc<AtomicUsize>,
    resolver: Resolver,
}

impl Dns {
    fn new() -> Dns {
        let (silence, wait) = channel();
        let wait = Mutex::new(wait);
        let asked = Arc::new(AtomicUsize::new(0));
        let counted = asked.clone();
        let resolver = Resolver::new(move |host| {
            if host.ends_with(".dead") {
                counted.fetch_add(1, Ordering::SeqCst);
                let _ = wait.lock().recv();
                return Err(io::Error::other("no server answers"));
            }
            Ok(vec!["127.0.0.1:0".parse().expect("address")])
        });
        Dns {
            silence,
            asked,
            resolver,
        }
    }
}

#[test]
fn hanging_dns_lookups_do_not_delay_other_members() {
    let dns = Dns::new();
    let mut security = plain();
    security.resolver = dns.resolver.clone();
    let one = Node::new(me(1), security);
    let two = Node::new(me(2), plain());
    let mut others: Vec<_> = (10..40)
        .map(|id| PeerAddress {
            id,
            urls: vec![format!("http://m{id}.dead:2380")],
        })
        .collect();
    one.net.set_members(&others);
    let deadline = Instant::now() + TIMEOUT;
    while dns.asked.load(Ordering::SeqCst) < 5 {
        assert!(Instant::now() < deadline, "nobody is looked up");
        std::thread::sleep(Duration::from_millis(10));
    }
    others.push(PeerAddress {
        id: 2,
        urls: vec![format!("http://two.alive:{}", two.address.port())],
    });
    one.net.set_members(&others);
    one.wait_for(&HandlerEvent::Connected(2));
    drop(dns.silence);
}

#[test]
fn hanging_lookups_of_certificate_names_do_not_block_a_connection() {
    let dir = tempfile::tempdir().expect("directory");
    let peers = TestPeers::new(dir.path(), &["one"]).expect("certificates");
    let mut leaf = LeafRequest::member("two", (10..25).map(|n| format!("m{n}.dead")));
    leaf.hosts.push("two.alive".to_owned());
    peers.add("two", &leaf).expect("a certificate");
    let dns = Dns::new();
    let security = |name| {
        let mut settings = peers.settings(name);
        settings.policy = PeerPolicy::AnyOfCa {
            allowed_common_names: Vec::new(),
            allowed_hostnames: Vec::new(),
            skip_address_check: false,
        };
        Security {
            tls: Some(Arc::new(PeerTls::load(settings).expect("certificates"))),
            plaintext: false,
            resolver: dns.resolver.clone(),
            dials_from: None,
        }
    };
    let one = Node::new(me(1), security("one"));
    let described = describe(&[one.url()], &security("two"), TIMEOUT);
    assert_eq!(described.expect("an answer")[0].1.cluster, 7);
    drop(dns.silence);
}

#[test]
fn a_slow_lookup_is_shared_and_its_result_cached() {
    let (response, wait) = channel::<()>();
    let wait = Mutex::new(wait);
    let asked = Arc::new(AtomicUsize::new(0));
    let counted = asked.clone();
    let resolver = Resolver::new(move |_| {
        counted.fetch_add(1, Ordering::SeqCst);
        let _ = wait.lock().recv();
        Ok(vec!["10.0.0.1:0".parse().expect("address")])
    });
    client(async {
        // The first attempt starts the lookup. The others take the second that makes it a slow one.
        for _ in 0..11 {
            let asking = resolver.resolve("slow.example", Origin::Url);
            let response = tokio::time::timeout(Duration::from_millis(100), asking).await;
            assert!(response.is_err(), "{response:?}");
        }
        // No caller is waiting when the response arrives.
        response.send(()).expect("a lookup");
        tokio::time::sleep(Duration::from_millis(100)).await;
        let found = resolver.resolve("slow.example", Origin::Url).await;
        assert_eq!(found.expect("the late answer").len(), 1);
        assert_eq!(asked.load(Ordering::SeqCst), 1);
        // The result of a fast lookup is not cached, since it may change.
        drop(response);
        for _ in 0..2 {
            let found = resolver.resolve("quick.example", Origin::Url).await;
            assert!(found.is_ok());
        }
        assert_eq!(asked.load(Ordering::SeqCst), 3);
    });
}

#[test]
fn lookups_have_a_bound_for_names_of_each_origin() {
    let dns = Dns::new();
    let resolver = &dns.resolver;
    client(async {
        let hosts: Vec<_> = (0..100).map(|n| format!("m{n}.dead")).collect();
        let asking = hosts
            .iter()
            .map(|host| resolver.resolve(host, Origin::Certificate));
        let mut asking = futures::future::join_all(asking);
        while dns.asked.load(Ordering::SeqCst) < 64 {
            let ended = tokio::time::timeout(Duration::from_millis(100), &mut asking).await;
            assert!(ended.is_err());
        }
        assert_eq!(dns.asked.load(Ordering::SeqCst), 64);
        assert!(resolver.resolve("m.alive", Origin::Url).await.is_ok());
    });
    drop(dns.silence);
}
