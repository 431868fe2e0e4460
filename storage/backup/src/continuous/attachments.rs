//! Attachments: small objects that another program keeps beside the timelines, such as the keyring
//! of the Kubernetes operator. Members neither read nor renew them.
//!
//! Each write adds a numbered version, because a bucket may refuse to overwrite an object.

use crate::continuous::{Archive, ArchiveError};

const DIRECTORY: &str = "attachments";
/// An administrator can remove a damaged version, and thus go back to the one before it.
const VERSIONS_KEPT: usize = 8;

fn numbered_name(directory: &str, number: u64) -> String {
    format!("{directory}/{number:012}")
}

impl Archive {
    /// The names of all attachments.
    ///
    /// # Errors
    /// [`ArchiveError::Store`].
    pub async fn attachments(&self) -> Result<Vec<String>, ArchiveError> {
        Ok(self.list(DIRECTORY).await?.directories)
    }

    /// The newest version of an attachment, if it has one.
    ///
    /// # Errors
    /// [`ArchiveError`]. An older version never replaces a damaged one.
    pub async fn attachment(&self, name: &str) -> Result<Option<Vec<u8>>, ArchiveError> {
        let directory = format!("{DIRECTORY}/{name}");
        let Some((number, bytes)) = self.list_numbered(&directory).await?.pop() else {
            return Ok(None);
        };
        let name = numbered_name(&directory, number);
        self.read_message(&name, bytes).await.map(Some)
    }

    /// Adds a version of an attachment, and deletes the oldest ones.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn attach(&self, name: &str, contents: Vec<u8>) -> Result<(), ArchiveError> {
        let directory = format!("{DIRECTORY}/{name}");
        let versions = self.list_numbered(&directory).await?;
        let next = versions.last().map_or(1, |it| it.0.saturating_add(1));
        if !self
            .create(&numbered_name(&directory, next), &contents)
            .await?
        {
            return Err(ArchiveError::Conflict(
                "another process writes the same attachment",
            ));
        }
        for (number, _) in versions.iter().rev().skip(VERSIONS_KEPT - 1).rev() {
            // A bucket with a retention policy refuses this until the version is old enough.
            if self
                .delete(&numbered_name(&directory, *number))
                .await
                .is_err()
            {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_attachment_has_a_bounded_number_of_versions_and_is_no_timeline() {
        let root = tempfile::tempdir().unwrap();
        let archive = Archive::open(&format!("file://{}", root.path().display()), None).unwrap();
        assert_eq!(archive.attachment("a").await.unwrap(), None);
        for version in 0..12 {
            archive.attach("a", vec![version]).await.unwrap();
        }
        assert_eq!(archive.attachment("a").await.unwrap(), Some(vec![11]));
        assert_eq!(archive.attachments().await.unwrap(), ["a"]);
        let versions = archive.list_numbered("attachments/a").await.unwrap();
        assert_eq!(versions.len(), VERSIONS_KEPT);
        assert!(archive.timelines().await.unwrap().is_empty());
    }
}
