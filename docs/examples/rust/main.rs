//! Put, compare-and-swap, watch and lock, with the crate etcd-client.

use etcd_client::{
    Certificate, Client, Compare, CompareOp, ConnectOptions, Identity, LockOptions, TlsOptions,
    Txn, TxnOp, WatchOptions,
};
use std::{env, error::Error, fs, time::Duration};

const KEY: &str = "/stock/apples";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let ca = fs::read(env::var("ETCDCTL_CACERT")?)?;
    let certificate = fs::read(env::var("ETCDCTL_CERT")?)?;
    let private_key = fs::read(env::var("ETCDCTL_KEY")?)?;
    let tls = TlsOptions::new()
        .ca_certificate(Certificate::from_pem(ca))
        .identity(Identity::from_pem(certificate, private_key));
    let options = ConnectOptions::new()
        .with_tls(tls)
        .with_timeout(Duration::from_secs(60));
    let endpoints = env::var("ETCDCTL_ENDPOINTS")?;
    let endpoints: Vec<_> = endpoints.split(',').collect();
    let mut client = Client::connect(endpoints, Some(options)).await?;

    let response = client.put(KEY, "10", None).await?;
    let revision = response.header().ok_or("no header")?.revision();

    // Write only if the key is unchanged since the put. So the second attempt fails.
    for _ in 0..2 {
        let unchanged = Compare::mod_revision(KEY, CompareOp::Equal, revision);
        let response = client.txn(put_if(unchanged, "9")).await?;
        println!("swapped: {}", response.succeeded());
    }

    // A watch from a revision also gets the changes that were made before the call.
    let options = WatchOptions::new().with_start_revision(revision + 1);
    let mut watch = client.watch(KEY, Some(options)).await?;
    while let Some(response) = watch.message().await? {
        if response.canceled() {
            return Err(format!("the watch was canceled: {}", response.cancel_reason()).into());
        }
        if let Some(change) = response.events().first().and_then(|event| event.kv()) {
            println!("changed to: {}", change.value_str()?);
            break;
        }
    }

    // The lock ends with its lease. For work of more than 60 s, call `lease_keep_alive`.
    let lease = client.lease_grant(60, None).await?.id();
    let options = LockOptions::new().with_lease(lease);
    let lock = client.lock("/locks/restock", Some(options)).await?;
    let is_owner = Compare::create_revision(lock.key(), CompareOp::Greater, 0);
    let response = client.txn(put_if(is_owner, "20")).await?;
    println!("written under the lock: {}", response.succeeded());
    client.lease_revoke(lease).await?;
    Ok(())
}

fn put_if(condition: Compare, value: &str) -> Txn {
    let put = TxnOp::put(KEY, value, None);
    Txn::new().when([condition]).and_then([put])
}
