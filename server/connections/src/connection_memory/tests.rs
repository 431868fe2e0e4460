use super::*;
use std::sync::atomic::AtomicBool;
use std::task::{Context, Wake, Waker};

struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Flag>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[tokio::test]
async fn calls_continue_when_other_connections_of_the_account_have_made_room() {
    let account = lone_account(40 << 20);
    let memory = ConnectionMemory::new(account.clone());
    let _own = UnsentGuard::new(memory.clone(), 200 << 10);
    let others = UnsentGuard::new(ConnectionMemory::new(account), 10 << 20);
    let mut room = std::pin::pin!(memory.wait_for_room(ResponseSize::Ordinary));
    assert!(futures::poll!(&mut room).is_pending());
    drop(others);
    tokio::select! {
        biased;
        () = tokio::time::sleep(Duration::from_secs(10)) => panic!("it was not woken"),
        () = room => {}
    }
}

#[tokio::test]
async fn calls_wait_until_the_client_has_read() {
    let memory = ConnectionMemory::new(lone_account(1 << 30));
    let mut response = CountedResponse::new(memory.clone(), None);
    let mut pieces = vec![response.begin_frame(vec![0; UNSENT_BYTES_MAX].into())];
    while let Some(piece) = response.next_piece() {
        pieces.push(piece);
    }
    let flag = Arc::new(Flag(AtomicBool::new(false)));
    let waker = Waker::from(flag.clone());
    let mut room = std::pin::pin!(memory.wait_for_room(ResponseSize::Ordinary));
    assert!(
        room.as_mut()
            .poll(&mut Context::from_waker(&waker))
            .is_pending()
    );
    assert!(memory.has_room(ResponseSize::Large));
    // The response is one allocation, so only its last piece makes room.
    pieces.truncate(pieces.len() / 2 + 1);
    assert!(!flag.0.load(Ordering::Relaxed));
    pieces.clear();
    assert!(flag.0.load(Ordering::Relaxed));
    assert!(memory.has_room(ResponseSize::Ordinary));
}

#[test]
fn a_dropped_response_is_no_longer_counted() {
    let account = lone_account(1 << 30);
    let memory = ConnectionMemory::new(account.clone());
    let mut response = CountedResponse::new(memory.clone(), None);
    let piece = response.begin_frame(vec![0; 3 * PIECE_BYTES].into());
    assert_eq!(piece.len(), PIECE_BYTES);
    assert_eq!(
        account.holdings().of(Resource::Responses),
        3 * PIECE_BYTES as u64
    );
    drop(response);
    drop(piece);
    assert_eq!(account.holdings().of(Resource::Responses), 0);
}

#[test]
fn a_client_is_stalled_if_it_stops_reading_but_not_if_it_reads_slowly() {
    let memory = ConnectionMemory::new(lone_account(1 << 30));
    let mut response = CountedResponse::new(memory.clone(), None);
    let first = response.begin_frame(vec![0; 32 << 20].into());
    let mut look = ReadProgress::default();
    assert!(
        !memory.is_stalled(&mut look),
        "nothing to read at the look before"
    );
    assert!(memory.is_stalled(&mut look));
    drop(first);
    for _ in 0..3 {
        drop(response.next_piece());
    }
    assert!(!memory.is_stalled(&mut look));
}

#[test]
fn a_connection_does_not_move_to_an_account_whose_share_it_would_exceed() {
    use holdfast_runtime::shares::{AccountClass, Ledger, TenantAccount};
    let ledger = Ledger::new(|_| 40 << 20, Duration::default);
    let [address, user] = ["address", "user"].map(|name| {
        Account::new(
            TenantAccount::new(ledger.clone()),
            AccountClass::User,
            name.into(),
        )
    });
    let half_sent = || {
        let request = CountedRequest::new(ConnectionMemory::new(address.clone()));
        request.add(6 << 20).unwrap();
        request
    };
    let first = half_sent();
    first.memory.move_to(&user, || Ok(())).unwrap();
    let second = half_sent();
    second.memory.move_to(&user, || Ok(())).unwrap_err();
    let held = [&user, &address].map(|account| account.holdings().of(Resource::Requests));
    assert_eq!(held, [6 << 20; 2]);
    assert!(Arc::ptr_eq(&second.memory.account(), &address));
}

#[test]
fn the_connections_of_an_account_have_one_share() {
    let account = lone_account(40 << 20);
    let one = CountedRequest::new(ConnectionMemory::new(account.clone()));
    one.add(10 << 20).unwrap();
    let two = CountedRequest::new(ConnectionMemory::new(account.clone()));
    two.add(INCLUDED_BYTES).unwrap();
    two.add(1).unwrap_err();
    drop(one);
    two.add(1 << 20).unwrap();
    two.reset();
    assert_eq!(account.holdings().of(Resource::Requests), 0);
}
