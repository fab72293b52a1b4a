//! Inquiries: a single request to a node, and its answer, between nodes that need not know each other.
//!
//! A joining node has no id yet, so it cannot complete a peer handshake. Instead, it sends an inquiry.
//! This crate does not interpret the data. The frames are called `Visit` and `VisitAnswer`.
//!
//! Invariants:
//! - An inquiry does not make the sender a peer. Its connection counts as an unfinished handshake, so a new connection
//!   can evict it.
//! - A node handles at most [`MAX_INQUIRIES`] inquiries at the same time, with limits for the length of data and
//!   answer.
//! - With TLS, both sides need the cluster secret, or a certificate from the CA. The receiver can check its names
//!   ([`PeerCertificate::holds`]), and the sender accepts any name.
//! - Without TLS, an inquiry can be recorded and replayed, so repeating one must do no harm.
//! - Every wait has a timeout.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use actix::{Message, Recipient};
use bytes::Bytes;
use rustls::pki_types::CertificateDer;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use crate::dial::{dial, resolve};
use crate::frame::RawFrame;
use crate::frame::field::decode_array;
use crate::handshake::{HandshakeError, read_frame, write_frame};
use crate::limits::FRAME_OVERHEAD_LEN;
use crate::refusal::UPGRADE_ADVICE;
use crate::transport::socket::close_gracefully;
use crate::transport::stream::Stream;
use crate::{
    DecodeError, DialError, DisconnectReason, EncodeError, EncodedFrame, FrameDecoder,
    FrameEncoder, FrameKind, Limits, Refusal, Tls, TlsName,
};

/// The maximum length of an inquiry's data, in bytes. The data and its header fit in a handshake frame.
pub const INQUIRY_LEN_MAX: usize = (4 << 10) - 64;
/// The longest answer to an inquiry, in bytes, which is enough for a description of all members.
pub const INQUIRY_ANSWER_LEN_MAX: usize = 256 << 10;
/// The maximum number of inquiries that a node handles at the same time. Further ones are refused
/// ([`Refusal::TooManyConnections`]).
pub(crate) const MAX_INQUIRIES: usize = 8;

/// A request from a node that need not be a peer.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Inquiry {
    /// The request, of at most [`INQUIRY_LEN_MAX`] bytes.
    pub data: Bytes,
    /// The address of the sender.
    pub remote: SocketAddr,
    /// The certificate of the sender, if the nodes have certificates.
    pub shown: Option<PeerCertificate>,
    /// The channel for the answer (at most [`INQUIRY_ANSWER_LEN_MAX`] bytes) or for a refusal. The other node waits for
    /// up to [`Limits::handshake_timeout`]. Dropping the channel closes the connection without an answer.
    pub reply: oneshot::Sender<Result<Bytes, Refusal>>,
}

/// The certificate of another node. It was issued by the CA, and the node has its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerCertificate(CertificateDer<'static>);

impl PeerCertificate {
    /// Whether the certificate contains `name`.
    #[must_use]
    pub fn holds(&self, name: &TlsName) -> bool {
        name.check(Some(&self.0)).is_ok()
    }
}

/// Why an inquiry has no answer.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InquiryError {
    /// No node responds at the address, or the connection was lost.
    #[error(transparent)]
    Unreachable(#[from] DialError),
    /// One of the two nodes has refused the other, or the request.
    #[error("refused at {address}: {refusal}")]
    Refused {
        /// The address of the other node.
        address: String,
        /// Why the connection or the request was refused.
        refusal: Refusal,
    },
    /// The node at the address does not understand this inquiry.
    #[error(
        "the node at {address} does not understand the request, so its release is probably too old: {UPGRADE_ADVICE}"
    )]
    NotUnderstood {
        /// The address of the other program.
        address: String,
    },
    /// The data is too long. Nothing was sent.
    #[error(transparent)]
    Question(#[from] EncodeError),
}

/// Sends `data` to the node at `address` (`host:port`), and returns its answer.
///
/// If a name has several addresses, this tries them one after the other until a node answers. For each of up to 16
/// addresses, it takes at most [`Limits::connect_timeout`] and twice [`Limits::handshake_timeout`].
///
/// # Errors
/// No node has answered. If one of them has refused the request, the error is its refusal.
pub async fn inquire(
    address: &str,
    data: Bytes,
    tls: Option<&Tls>,
    limits: &Limits,
) -> Result<Bytes, InquiryError> {
    let request = encode(FrameKind::Visit, &data)?;

    let mut failed = None;
    for address in resolve(address, limits).await? {
        match inquire_at(address, &request, tls, limits).await {
            Ok(answer) => return Ok(answer),
            Err(error) => match failed {
                Some(InquiryError::Refused { .. }) => {}
                // Keep the handshake error, because the caller must learn that a node may have received the request.
                Some(InquiryError::Unreachable(DialError::Handshake { .. }))
                    if !matches!(error, InquiryError::Refused { .. }) => {}
                _ => failed = Some(error),
            },
        }
    }

    Err(failed.unwrap_or_else(|| {
        InquiryError::Unreachable(DialError::Connect {
            address: address.to_owned(),
            source: io::ErrorKind::NotFound.into(),
        })
    }))
}

/// Sends the request to a single address.
async fn inquire_at(
    address: String,
    request: &EncodedFrame,
    tls: Option<&Tls>,
    limits: &Limits,
) -> Result<Bytes, InquiryError> {
    let stream = dial(&address, limits).await?;
    let exchange = async {
        let mut decoder = FrameDecoder::for_handshake(limits);
        let mut stream = match tls {
            Some(tls) => tls.connect(None, stream, &mut decoder).await?,
            None => stream,
        };

        write_frame(&mut stream, Ok(request.clone())).await?;
        decoder.set_frame_len_max(INQUIRY_ANSWER_LEN_MAX + FRAME_OVERHEAD_LEN);
        Ok(read_frame(&mut stream, &mut decoder).await?)
    };

    let failed = |error| {
        let address = address.clone();
        let source = match error {
            HandshakeError::Refused(refusal) => {
                return InquiryError::Refused { address, refusal };
            }
            HandshakeError::Malformed(error) => DisconnectReason::Malformed(error),
            HandshakeError::Ended(reason) => reason,
        };
        DialError::Handshake { address, source }.into()
    };

    let limit = 2 * limits.handshake_timeout;
    let frame: RawFrame = timeout(limit, exchange)
        .await
        .unwrap_or_else(|_| Err(DisconnectReason::Stalled(limit).into()))
        .map_err(failed)?;

    let malformed = |error: DecodeError| failed(error.into());
    match frame.kind {
        FrameKind::VisitAnswer => decode_inquiry_frame(&frame).map_err(malformed),
        FrameKind::Refuse => match Refusal::decode(&frame).map_err(malformed)? {
            // The request is valid, so this refusal means that the other side does not support it.
            Refusal::Malformed { .. } => Err(InquiryError::NotUnderstood { address }),
            // An old leader calls a joining node too old if that node does not know the leader's outdated request.
            refusal if refusal.number() == Refusal::PROGRAM_TOO_OLD => Err(InquiryError::Refused {
                address,
                refusal: Refusal::program_too_old("the leader"),
            }),
            refusal => Err(InquiryError::Refused { address, refusal }),
        },
        kind => Err(malformed(DecodeError::OutOfPlace { kind })),
    }
}

pub(crate) fn encode(kind: FrameKind, data: &Bytes) -> Result<EncodedFrame, EncodeError> {
    FrameEncoder::for_inquiries().encode_body(kind, &(data.clone(),), data.len())
}

pub(crate) fn decode_inquiry_frame(frame: &RawFrame) -> Result<Bytes, DecodeError> {
    let (data,) = decode_array(frame.kind, &frame.body)?;
    Ok(data)
}

/// Forwards received inquiries to the node, and limits their number.
#[derive(Debug)]
pub(crate) struct InquiryDispatcher {
    receiver: InquiryRecipient,
    permits: Arc<Semaphore>,
}

#[derive(Debug)]
enum InquiryRecipient {
    Node(Recipient<Inquiry>),
    JoiningNode(mpsc::Sender<Inquiry>),
}

/// The response to an inquiry. It holds one of the [`MAX_INQUIRIES`] permits until it is sent.
pub(crate) struct Response {
    frame: EncodedFrame,
    _permit: OwnedSemaphorePermit,
}

impl InquiryDispatcher {
    pub(crate) fn to_node(node: Recipient<Inquiry>) -> Self {
        Self::new(InquiryRecipient::Node(node))
    }

    pub(crate) fn to_joining_node(node: mpsc::Sender<Inquiry>) -> Self {
        Self::new(InquiryRecipient::JoiningNode(node))
    }

    fn new(receiver: InquiryRecipient) -> Self {
        let permits = Arc::new(Semaphore::new(MAX_INQUIRIES));
        Self { receiver, permits }
    }

    /// Forwards the inquiry in a connection's first frame to the node, and waits for the response.
    pub(crate) async fn dispatch(
        &self,
        frame: &RawFrame,
        remote: SocketAddr,
        certificate: Option<&CertificateDer<'static>>,
    ) -> Result<Response, HandshakeError> {
        let data = decode_inquiry_frame(frame)?;
        let permit = Arc::clone(&self.permits)
            .try_acquire_owned()
            .map_err(|_| HandshakeError::Refused(Refusal::TooManyConnections))?;

        let (reply, replied) = oneshot::channel();
        let inquiry = Inquiry {
            data,
            remote,
            shown: certificate.cloned().map(PeerCertificate),
            reply,
        };
        // If the receiver is gone or busy, `reply` is dropped, and `replied` returns an error.
        match &self.receiver {
            InquiryRecipient::Node(node) => node.do_send(inquiry),
            InquiryRecipient::JoiningNode(node) => drop(node.try_send(inquiry)),
        }

        let answer = replied
            .await
            .map_err(|_| DisconnectReason::ReceiverGone)?
            .map_err(HandshakeError::Refused)?;
        Ok(Response {
            frame: encode(FrameKind::VisitAnswer, &answer).map_err(io::Error::other)?,
            _permit: permit,
        })
    }
}

impl Response {
    /// Sends the response, and waits until the other side has read it.
    pub(crate) async fn send(
        self,
        mut stream: Stream,
        limits: &Limits,
    ) -> Result<(), DisconnectReason> {
        let limit = limits.handshake_timeout;
        timeout(limit, write_frame(&mut stream, Ok(self.frame)))
            .await
            .map_err(|_| DisconnectReason::Stalled(limit))??;
        close_gracefully(&mut stream).await;
        Ok(())
    }
}
