//! Round trips through writer and reader, and errors for damaged files.

use super::page::{BRANCH, Header, LEAF};
use super::*;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::io;

type Contents = BTreeMap<Vec<u8>, Vec<u8>>;

fn write(contents: &Contents) -> Vec<u8> {
    let mut out = io::Cursor::new(Vec::new());
    let mut file = FileWriter::new(&mut out);
    file.add_all("key", contents).unwrap();
    file.add("meta", BucketWriter::default()).unwrap();
    let length = file.finish().unwrap();
    assert_eq!(length, out.get_ref().len() as u64);
    out.into_inner()
}

fn read(file: &Vec<u8>) -> Result<Contents, BoltError> {
    let database = Database::open(file)?;
    let pair = |element: Element| (element.key.to_vec(), element.value.to_vec());
    database.cursor("key").map(|e| e.map(pair)).collect()
}

fn numbered(count: u32, key_bytes: usize, value_bytes: usize) -> Contents {
    let key = |number: u32| [&number.to_be_bytes()[..], &vec![b'k'; key_bytes]].concat();
    (0..count).map(|n| (key(n), vec![7; value_bytes])).collect()
}

/// The offset and header of each leaf and branch.
fn nodes(file: &[u8]) -> Vec<(usize, Header)> {
    let (mut at, mut nodes) = (2 * 4_096, Vec::new());
    while let Some(header) = Header::decode(&file[at..]) {
        let next = at + (header.overflow as usize + 1) * 4_096;
        nodes.push((at, header));
        at = next;
    }
    nodes
}

/// The bytes are those that bbolt accepted when the format was examined.
#[test]
fn the_smallest_file_has_the_known_meta_page() {
    let file = write(&Contents::new());
    let hex = hex::encode(&file[..80]);
    let expected = "00000000000000000400000000000000edda0ced020000000010000000000000\
        02000000000000000000000000000000ffffffffffffffff0300000000000000\
        02000000000000004067af04a0b168e3";
    assert_eq!((file.len(), &*hex), (12_288, expected));
    assert_eq!(read(&file).unwrap(), Contents::new());
}

#[test]
fn no_leaf_is_empty_and_no_branch_has_one_child() {
    for (counts, key_bytes) in [(1..70, 32_000), (1..200, 900), (195..215, 0)] {
        for count in counts {
            let contents = numbered(count, key_bytes, 20_000);
            let file = write(&contents);
            for (_, header) in nodes(&file) {
                let min_elements = if header.flags == BRANCH { 2 } else { 1 };
                assert!(header.elements >= min_elements, "{count} keys");
            }
            assert!(read(&file).unwrap() == contents, "{count} keys");
        }
    }
}

#[test]
fn damage_is_reported_with_its_page() {
    let file = write(&numbered(2_000, 10, 100));
    let first = |flags| nodes(&file).into_iter().find(|(_, h)| h.flags == flags);
    let ((leaf, _), (branch, header)) = (first(LEAF).unwrap(), first(BRANCH).unwrap());
    // Each case has an offset, the bytes that overwrite it, and the expected error.
    let cases: [(usize, &[u8], &str); 9] = [
        (
            leaf,
            &[9],
            "page 2 is damaged: its header has another number",
        ),
        (leaf + 8, &[16], "neither a leaf nor a branch"),
        (leaf + 10, &[255; 2], "number of elements is impossible"),
        (leaf + 12, &[255; 4], "too long"),
        (leaf + 16, &[1], "a bucket is nested"),
        (leaf + 20, &[255; 12], "exceeds the page"),
        (leaf + 36, &[16, 0], "overlaps another"),
        (branch + 24, &header.id.to_le_bytes(), "used twice"),
        (branch + 24, &[255; 8], "outside the file"),
    ];
    for (at, bytes, expected) in cases {
        let mut changed = file.clone();
        changed[at..at + bytes.len()].copy_from_slice(bytes);
        let error = read(&changed).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    let error = read(&file[..file.len() - 1].to_vec()).unwrap_err();
    assert!(matches!(error, BoltError::Truncated { .. }), "{error}");
}

#[test]
fn one_meta_page_is_enough() {
    let contents = numbered(3, 0, 1);
    for damaged in [&[40][..], &[4_096 + 40], &[40, 4_096 + 40]] {
        let mut file = write(&contents);
        damaged.iter().for_each(|at| file[*at] ^= 1);
        assert_eq!(
            read(&file).ok(),
            (damaged.len() == 1).then(|| contents.clone())
        );
    }
}

proptest! {
    #[test]
    fn any_contents_are_read_as_they_were_written(
        lengths in prop::collection::btree_map(
            prop::collection::vec(any::<u8>(), 1..40),
            prop_oneof![0..200_usize, 0..70_000_usize],
            0..60,
        ),
    ) {
        let contents = lengths.into_iter().map(|(key, bytes)| (key, vec![1; bytes])).collect();
        prop_assert!(read(&write(&contents)).unwrap() == contents);
    }
}
