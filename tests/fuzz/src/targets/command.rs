//! Commands of a Raft entry. Decoding must return, must accept only valid encodings, and encoding
//! must give the same bytes again.

use bytes::Bytes;
use holdfast_auth::RequiredAccess;
use holdfast_state::Command;

pub(crate) fn run(data: &[u8]) -> bool {
    let mut entry = Bytes::copy_from_slice(data);
    let mut again = Vec::new();
    let mut read = 0;
    while let Ok(Some((tenant, caller, command))) = Command::decode_next(&mut entry) {
        let before = read;
        read = data.len() - entry.len();
        again.clear();
        command.encode(tenant, &caller, &mut again);
        assert_eq!(again, data[before..read], "{command:?} by {caller:?}");
        // Every member checks the required access before it applies a command.
        let mut required_access = 0_usize;
        command.required_access(&mut |_, keys| required_access += usize::from(!keys.is_empty()));
        let _ = command.required_role();
        assert!(
            required_access <= read - before,
            "more required_access than bytes"
        );
    }
    read > 0 && entry.is_empty()
}
