//! Verifies the lines of an audit file against the hash chain. The module `chain` defines headers,
//! seals and checkpoints. Used by `read::verify`, and by a file sink before it appends to an
//! existing file.

use crate::{
    PublicKey,
    chain::{Chain, Checkpoint, ParsedLine, Position, parse},
};

/// Recomputes the hash chain line by line, and compares it with each seal and checkpoint.
pub(crate) struct ChainVerifier {
    /// None before the first header or seal.
    chain: Option<Chain>,
    /// Keys whose signatures are accepted.
    keys: Vec<PublicKey>,
    /// The kind and length of the previous line, if that is a damaged chain line. It is reported,
    /// unless the next line is a `resumed` line that declares a torn write of the same length.
    suspect_line: Option<(&'static str, u64)>,
    /// Seals since the last checkpoint, or since the start.
    seals_since_checkpoint: u64,
    /// Lines since the last seal, without checkpoints.
    unsealed_line_count: u64,
    last_checkpoint: Option<Position>,
}

/// The kind of a line.
pub(crate) enum LineKind {
    Header,
    Seal,
    Checkpoint,
    Line,
}

impl ChainVerifier {
    /// Starts at `position`, or at the first header, seal or checkpoint if it is `None`.
    pub(crate) fn at(position: Option<Position>, keys: Vec<PublicKey>) -> Self {
        Self {
            chain: position.map(Chain::at),
            keys,
            suspect_line: None,
            seals_since_checkpoint: 0,
            unsealed_line_count: 0,
            last_checkpoint: None,
        }
    }

    pub(crate) fn set_keys(&mut self, keys: Vec<PublicKey>) {
        self.keys = keys;
    }

    pub(crate) fn position(&self) -> Option<Position> {
        self.chain.as_ref().map(Chain::position)
    }

    pub(crate) fn chain(&self) -> Option<&Chain> {
        self.chain.as_ref()
    }

    /// Lines after the last seal that are not checkpoints.
    pub(crate) fn unsealed_line_count(&self) -> u64 {
        self.unsealed_line_count
    }

    /// Whether the last seal is not covered by a checkpoint.
    pub(crate) fn is_checkpoint_due(&self) -> bool {
        self.seals_since_checkpoint > 0
    }

    pub(crate) fn last_checkpoint(&self) -> Option<Position> {
        self.last_checkpoint
    }

    /// Handles the first line of a file: the chain continues at the header's position.
    pub(crate) fn begin_file(&mut self, position: Position, line: &[u8]) {
        let mut chain = Chain::at(position);
        chain.add(line);
        self.chain = Some(chain);
        self.unsealed_line_count = 1;
        self.seals_since_checkpoint = 0;
    }

    /// Hashes bytes without parsing them, for example part of a line that is too long.
    pub(crate) fn add_bytes(&mut self, bytes: &[u8]) {
        if let Some(chain) = &mut self.chain {
            chain.add(bytes);
        }
    }

    /// Verifies the next line, including its newline. Adds problems to `problems`.
    pub(crate) fn verify_line(&mut self, line: &[u8], problems: &mut Vec<String>) -> LineKind {
        let parsed = parse(line);
        if let Some((kind, bytes)) = self.suspect_line.take()
            && !matches!(parsed, ParsedLine::Resumed { torn_bytes } if torn_bytes == bytes)
        {
            problems.push(format!("the {kind} line before this one is damaged"));
        }
        match parsed {
            ParsedLine::Seal { position, lines } => {
                self.verify_seal(position, lines, problems);
                self.unsealed_line_count = 0;
                self.seals_since_checkpoint += 1;
                return LineKind::Seal;
            }
            ParsedLine::Checkpoint(checkpoint) => {
                self.verify_checkpoint(&checkpoint, problems);
                self.add_bytes(line);
                self.seals_since_checkpoint = 0;
                return LineKind::Checkpoint;
            }
            ParsedLine::Header(_) => {
                self.unsealed_line_count += 1;
                self.add_bytes(line);
                return LineKind::Header;
            }
            // A crash may have torn this line. The restart has then added the newline, and a
            // `resumed` line with the torn length.
            ParsedLine::Damaged(kind) => self.suspect_line = Some((kind, line.len() as u64 - 1)),
            ParsedLine::Resumed { .. } | ParsedLine::Other => {}
        }
        self.unsealed_line_count += 1;
        self.add_bytes(line);
        LineKind::Line
    }

    /// Ends the verification: no line follows.
    pub(crate) fn finish(&mut self, problems: &mut Vec<String>) {
        if let Some((kind, _)) = self.suspect_line.take() {
            problems.push(format!("the {kind} line at the end is damaged"));
        }
    }

    /// Verifies a seal. After a wrong seal, the verifier continues from the position in it, so that
    /// one damage is reported once.
    fn verify_seal(&mut self, stated: Position, lines: u64, problems: &mut Vec<String>) {
        let Some(chain) = self.chain.as_mut() else {
            self.chain = Some(Chain::at(stated));
            return;
        };
        let previous = chain.position();
        let actual_lines = chain.unsealed_line_count();
        chain.seal();
        let computed = chain.position();
        if stated == computed && lines == actual_lines {
            return;
        }
        problems.push(if stated.seq != computed.seq {
            format!(
                "block {} follows block {}: lines are missing, repeated or out of order",
                stated.seq, previous.seq
            )
        } else if lines != actual_lines {
            format!(
                "block {} has {actual_lines} lines and was sealed with {lines}: lines were added or removed",
                stated.seq
            )
        } else if lines > 0 {
            format!(
                "block {} was changed: its {lines} lines, or the seal, are not what was written",
                stated.seq
            )
        } else {
            format!("the seal of block {} was changed", stated.seq)
        });
        *chain = Chain::at(stated);
    }

    fn verify_checkpoint(&mut self, stated: &Checkpoint, problems: &mut Vec<String>) {
        if self.chain.is_none() {
            self.chain = Some(Chain::at(stated.position));
        }
        let current = self.chain.as_ref();
        let follows_its_seal = current.is_some_and(|chain| {
            chain.unsealed_line_count() == 0 && chain.position() == stated.position
        });
        let signer = self.keys.iter().find(|key| key.kid() == stated.kid);
        if !follows_its_seal {
            problems.push(format!(
                "the checkpoint belongs to the end of block {}: lines are missing or added, or the checkpoint is repeated",
                stated.position.seq
            ));
        } else if signer.is_none() {
            problems.push(format!(
                "the checkpoint is signed by the key {}, which is not trusted here",
                stated.kid
            ));
        } else if !signer.is_some_and(|key| stated.is_signed_by(key)) {
            problems.push("the signature of the checkpoint is wrong".to_owned());
        } else {
            self.last_checkpoint = Some(stated.position);
        }
    }
}
