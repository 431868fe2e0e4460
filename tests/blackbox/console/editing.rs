//! Editing a key in the console preserves its bytes and lease, and detects concurrent changes.

use super::{Browser, grant_lease, kinds, open_as_root, put, stored};
use holdfast_harness::{Raw, wire::put_leased};

#[tokio::test]
#[ignore = "needs Chromium and etcd"]
async fn editing_preserves_all_bytes_and_overwrites_no_concurrent_change() {
    let mut browser = Browser::start();
    for (kind, options) in kinds() {
        let (auth_server, _console) = open_as_root(&mut browser, options).await;
        unchanged_values(&mut browser, &auth_server.root, kind).await;
        unusual_keys(&mut browser, &auth_server.root).await;
        conflicts(&mut browser, &auth_server.root).await;
    }
}

async fn unchanged_values(browser: &mut Browser, root: &Raw, kind: &str) {
    let large: Vec<u8> = (0..1_500_000_u32).map(|n| (n % 251) as u8).collect();
    let values: [&[u8]; 7] = [
        b"\n\nbegins and ends with line feeds \n",
        b"\r\nwindows\r\nlines\r\n",
        b"mixed\r\nline\nends\r",
        "\u{feff}</textarea>&amp; + %41 \u{202e}\\x41 😀".as_bytes(),
        b"\0\xff\xfe",
        b"",
        // The large value is slow in the browser, so it is tried with only one server.
        if kind == "Holdfast" { &large } else { b"\t" },
    ];
    for value in values {
        put(root, "k", value).await;
        let before = stored(root, "k").await.unwrap();
        browser.go("edit?key=k");
        browser.click("Save");
        let after = stored(root, "k").await.unwrap();
        assert_eq!(after.version, before.version + 1);
        assert!(after.value == value, "{:?}", &value[..value.len().min(50)]);
    }
}

async fn unusual_keys(browser: &mut Browser, root: &Raw) {
    let long = [b"odd/".as_slice(), &[b'y'; 200_000]].concat();
    for key in [b"odd/\xff\0\r\n \\x41\\#0&=%".as_slice(), &long] {
        put(root, key, "old").await;
        browser.go("keys?prefix=odd/");
        let link = browser.evaluate("document.querySelector('tbody a').textContent");
        browser.click(link.as_str().unwrap());
        browser.click("Edit");
        browser.fill("Value", "new");
        browser.click("Save");
        assert_eq!(stored(root, key).await.unwrap().value, "new");
        browser.confirm("Delete the key");
        assert_eq!(stored(root, key).await, None);
    }
}

async fn conflicts(browser: &mut Browser, root: &Raw) {
    grant_lease(root, 5).await;
    root.put(put_leased("shared", "first", 5)).await.unwrap();
    browser.go("edit?key=shared");
    // A concurrent change stops the first save. A second save overwrites it, and keeps the lease.
    browser.fill("Value", "mine");
    root.put(put_leased("shared", "theirs", 5)).await.unwrap();
    browser.click("Save");
    browser.sees(&["Not saved", "- theirs + mine"]);
    assert_eq!(stored(root, "shared").await.unwrap().value, "theirs");
    browser.click("Save");
    let saved = stored(root, "shared").await.unwrap();
    assert_eq!((&saved.value[..], saved.lease), (&b"mine"[..], 5));

    // Deleting a changed key, and creating an existing key, are refused, too.
    put(root, "shared", "newer").await;
    browser.confirm("Delete the key");
    browser.sees(&["Not deleted"]);
    browser.click("Keys");
    browser.click("New key");
    browser.fill("Key", "shared");
    browser.click("Save");
    browser.sees(&["Not saved"]);
    assert_eq!(stored(root, "shared").await.unwrap().value, "newer");
}
