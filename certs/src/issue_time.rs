//! When a certificate was issued.
//!
//! An administrator can revoke all certificates of a user that were issued before now. But our
//! certificates are valid from [`BACKDATE`] before their issue, so a replacement that is issued a
//! minute later would look older than the revocation. Therefore client certificates state their
//! real time of issue, as the start of the private key usage period (RFC 3280, section 4.2.1.4).

use crate::key_material::system_time;
use std::time::{Duration, SystemTime};
use time::{
    OffsetDateTime, PrimitiveDateTime, format_description::BorrowedFormatItem,
    macros::format_description,
};
use x509_parser::prelude::X509Certificate;

/// Certificates start this much in the past, for clients whose clock is behind.
pub(crate) const BACKDATE: Duration = Duration::from_secs(5 * 60);
const PRIVATE_KEY_USAGE_PERIOD: [u64; 4] = [2, 5, 29, 16];
/// The DER of a sequence with only `notBefore`, up to the 15 bytes of that time.
const PREFIX: &[u8] = &[0x30, 17, 0x80, 15];
const GENERALIZED_TIME: &[BorrowedFormatItem<'_>] =
    format_description!("[year][month][day][hour][minute][second]Z");

/// The extension that states `now` as the time of issue; `None` if the year cannot be encoded.
pub(crate) fn extension(now: SystemTime) -> Option<rcgen::CustomExtension> {
    let time = OffsetDateTime::from(now).format(GENERALIZED_TIME).ok()?;
    let content = [PREFIX, time.as_bytes()].concat();
    Some(rcgen::CustomExtension::from_oid_content(
        &PRIVATE_KEY_USAGE_PERIOD,
        content,
    ))
}

/// The stated time of issue, or else the start of validity. The stated time counts only if it is
/// exactly [`BACKDATE`] after that start: some CAs copy extensions from the signing request, so an
/// applicant could claim a future time to escape revocation.
pub(crate) fn issued_at(cert: &X509Certificate<'_>) -> SystemTime {
    let not_before = system_time(cert.validity().not_before);
    let stated = cert.extensions().iter().find_map(|extension| {
        extension
            .oid
            .iter()?
            .eq(PRIVATE_KEY_USAGE_PERIOD)
            .then_some(())?;
        let text = std::str::from_utf8(extension.value.strip_prefix(PREFIX)?).ok()?;
        Some(SystemTime::from(
            PrimitiveDateTime::parse(text, GENERALIZED_TIME)
                .ok()?
                .assume_utc(),
        ))
    });
    stated
        .filter(|time| Some(*time) == not_before.checked_add(BACKDATE))
        .unwrap_or(not_before)
}
