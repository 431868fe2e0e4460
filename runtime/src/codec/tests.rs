use super::*;
use bytes::Bytes;

#[test]
fn varints_of_every_length_are_read_as_they_were_written() {
    let numbers = (0..64).flat_map(|bit| [(1u64 << bit) - 1, 1 << bit]);
    for number in numbers.chain([u64::MAX]) {
        let mut out = Vec::new();
        out.put_varint(number);
        assert_eq!(varint_len(number), out.len(), "{number}");
        out.put_signed_varint(number as i64);
        let mut input = out.as_slice();
        assert_eq!(input.take_varint(), Ok(number));
        assert_eq!(input.check_end(), Err(FormatError::Trailing));
        assert_eq!(input.take_signed_varint(), Ok(number as i64));
        assert_eq!(input.check_end(), Ok(()));
    }
}

#[test]
fn a_padded_or_overflowing_varint_is_invalid() {
    let overflowing = [&[0xff; 9][..], &[2]].concat();
    for mut input in [&[0x81, 0][..], &overflowing, &[0x80; 11]] {
        assert_eq!(input.take_varint(), Err(FormatError::Invalid("number")));
    }
}

#[test]
fn fields_have_the_released_encoding_and_each_prefix_is_truncated() {
    fn read(mut input: impl ByteReader) -> Result<(), FormatError> {
        assert_eq!(input.take_varint()?, 300);
        assert_eq!(input.take_signed_varint()?, -2);
        assert_eq!(input.take_blob()?.as_ref(), b"a");
        assert_eq!(input.take_blob_u16()?.as_ref(), b"b");
        assert_eq!(input.take_blob_u32()?.as_ref(), b"c");
        input.check_end()
    }
    let mut out = Vec::new();
    out.put_varint(300);
    out.put_signed_varint(-2);
    out.put_blob(b"a");
    out.put_blob_u16(b"b");
    out.put_blob_u32(b"c");
    assert_eq!(out, b"\xac\x02\x03\x01a\x01\0b\x01\0\0\0c");
    let out = Bytes::from(out);
    for end in 0..out.len() {
        assert_eq!(read(&out[..end]), Err(FormatError::Truncated));
        assert_eq!(read(out.slice(..end)), Err(FormatError::Truncated));
    }
    assert_eq!(read(out), Ok(()));
}
