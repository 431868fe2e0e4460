//! The causes of an error. The errors of tonic, hyper and reqwest display only their kind, such as
//! "transport error". What an operator needs, such as "Connection refused", is in a source.

use std::{error::Error, io};

type Cause<'a> = &'a (dyn Error + 'static);

/// The error itself and all its sources, outermost first.
pub fn causes(error: Cause<'_>) -> impl Iterator<Item = Cause<'_>> {
    // `io::Error::source` skips the error that it wraps.
    std::iter::successors(Some(error), |&cause| {
        match cause.downcast_ref::<io::Error>() {
            Some(wrapper) => wrapper.get_ref().map(|inner| inner as Cause<'_>),
            None => cause.source(),
        }
    })
}

/// The text of the innermost source, or of the error itself if it has no source.
pub fn root_cause(error: Cause<'_>) -> String {
    causes(error).last().unwrap_or(error).to_string()
}

/// Formats `error: cause: root cause`. A cause that an outer error already quotes is left out.
pub fn with_causes(error: Cause<'_>) -> String {
    let mut text = error.to_string();
    for cause in causes(error).skip(1).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::CString;

    #[test]
    fn a_chain_through_an_io_error_shows_each_cause_once() {
        let inner = CString::from(c"\xff").into_string().unwrap_err();
        let error = io::Error::other(inner.clone());
        let root = inner.utf8_error().to_string();
        assert_eq!(causes(&error).count(), 3);
        assert_eq!(with_causes(&error), format!("{inner}: {root}"));
        assert_eq!(root_cause(&error), root);
    }
}
