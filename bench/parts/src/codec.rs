//! Encodes and decodes the frames of one batch, from the leader's message to the receivers' output, without a socket.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use raft_core::{AppendEntries, LogId, LogIndex, OpenMessage, Term};
use raft_net::{
    Answer, EncodedFrame, ForwardOutcome, Forwarded, Frame, FrameDecoder, FrameEncoder, Limits,
};

use crate::EntryGenerator;

/// A leader's encoder and the decoders of two followers.
pub struct Codec {
    encoder: FrameEncoder,
    decoders: [FrameDecoder; 2],
    entry_generator: EntryGenerator,
    next_index: LogIndex,
}

impl Codec {
    /// Creates the encoder and decoders with the default limits.
    #[must_use]
    pub fn new() -> Self {
        let limits = Limits::default();
        Self {
            encoder: FrameEncoder::new(&limits),
            decoders: [FrameDecoder::new(&limits), FrameDecoder::new(&limits)],
            entry_generator: EntryGenerator::new(),
            next_index: LogIndex(1),
        }
    }

    /// Encodes `batches` AppendEntries messages of `size` entries for two followers, and decodes them for both.
    ///
    /// # Errors
    /// A frame could not be encoded or decoded.
    pub fn run_append_entries(&mut self, batches: usize, size: usize) -> Result<()> {
        for _ in 0..batches {
            let frame = self.next_append_entries(size);
            for to in 0..self.decoders.len() {
                let encoded = self.encoder.encode(&frame)?;
                self.decode(to, &encoded)?;
            }
        }
        Ok(())
    }

    /// Encodes and decodes `batches` frames of `size` forwarded proposals, and the frames with their outcomes.
    ///
    /// # Errors
    /// A frame could not be encoded or decoded.
    pub fn run_forwarded_proposals(&mut self, batches: usize, size: usize) -> Result<()> {
        for _ in 0..batches {
            let forwarded = self
                .entry_generator
                .generate(self.next_index, size)
                .into_iter()
                .map(|entry| Forwarded {
                    request: entry.id.index.0,
                    data: entry.data,
                });
            let frame = Frame::Forward(forwarded.collect());
            self.next_index.0 += size as u64;

            let encoded = self.encoder.encode(&frame)?;
            let Frame::Forward(proposals) = self.decode(0, &encoded)? else {
                anyhow::bail!("received an unexpected frame")
            };

            let answers = proposals.iter().map(|proposal| Answer {
                request: proposal.request,
                outcome: ForwardOutcome::Committed {
                    index: LogIndex(proposal.request),
                    term: Term(1),
                    response: bytes::Bytes::new(),
                },
            });
            let encoded = self.encoder.encode(&Frame::Answers(answers.collect()))?;
            self.decode(1, &encoded)?;
        }
        Ok(())
    }

    fn next_append_entries(&mut self, size: usize) -> Frame {
        let entries = self.entry_generator.generate(self.next_index, size);
        let prev = LogId::new(Term(1), self.next_index.prev());
        self.next_index.0 += size as u64;
        let message = AppendEntries {
            term: Term(1),
            prev,
            entries: Arc::from(entries),
            commit: prev.index,
        };
        Frame::Raft(OpenMessage::AppendEntries(message).into())
    }

    fn decode(&mut self, follower: usize, frame: &EncodedFrame) -> Result<Frame> {
        let decoder = &mut self.decoders[follower];
        decoder.feed(frame.as_bytes());
        decoder.next_frame()?.context("a whole frame was fed")
    }
}

impl Default for Codec {
    fn default() -> Self {
        Self::new()
    }
}
